import java.io.IOException;
import java.net.URI;
import java.net.http.*;
import java.time.*;
import java.util.*;

/** Places 30 orders, and retries as docs/retries.md says. ONCED_ADDR lists the nodes, or one load balancer. */
public class Orders {
    static final String[] NODES = System.getenv().getOrDefault("ONCED_ADDR", "127.0.0.1:8001,127.0.0.1:8002,127.0.0.1:8003").split(",");
    static final Set<Integer> RETRY = Set.of(408, 425, 429, 500, 502, 503, 504);
    static final HttpClient HTTP = HttpClient.newBuilder().version(HttpClient.Version.HTTP_1_1).build();

    static String create(String data) throws InterruptedException {
        String key = UUID.randomUUID().toString(); // once, for all tries
        Instant deadline = Instant.now().plusSeconds(60);
        long limit = 200; // of the pause's random part, in ms
        for (int node = new Random().nextInt(NODES.length); Instant.now().isBefore(deadline); node++) {
            var request = HttpRequest.newBuilder(URI.create("http://" + NODES[node % NODES.length] + "/create"))
                .timeout(Duration.ofSeconds(15)).header("Content-Type", "application/json").header("Idempotency-Key", key)
                .POST(HttpRequest.BodyPublishers.ofString("{\"data\":" + data + "}")).build();
            long retryAfter = 0;
            try {
                var response = HTTP.send(request, HttpResponse.BodyHandlers.ofString());
                if (response.statusCode() == 201) return response.body();
                if (!RETRY.contains(response.statusCode())) throw new IllegalStateException("onced refused " + data + ": " + response.body());
                retryAfter = response.headers().firstValue("Retry-After").filter(s -> s.matches("\\d{1,4}")).map(Long::parseLong).orElse(0L);
            } catch (IOException e) { /* a timeout or a broken connection: try the next node */ }
            Thread.sleep(1000 * retryAfter + (long) (Math.random() * limit));
            limit = Math.min(2 * limit, 8000);
        }
        throw new IllegalStateException("no final response for " + data + ", which may be stored: retry later with the key " + key);
    }

    public static void main(String[] args) throws InterruptedException {
        for (int order = 1; order <= 30; order++) {
            System.out.println(create("{\"order\":" + order + "}"));
            Thread.sleep(200); // so that the orders meet several leader faults in the client test
        }
    }
}

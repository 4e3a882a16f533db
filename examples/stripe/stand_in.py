"""A local stand-in for Stripe's PaymentIntents, with the idempotency rules that Stripe documents for API v1.

A request passes three layers, in this order:

1. Authentication, rate limits and validation. Their errors are not stored, and they ignore the key.
2. Idempotency. A key gets its first response again, even a 500. Other parameters get 400
   idempotency_error, and a request whose key is in flight gets 409.
3. The charge. The payment method decides its result: see `_execute`.
"""

import json
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qsl, urlsplit

API_KEY = "sk_test_stand_in"
API_VERSION = "2026-12-16.endive"
# The parameters of POST /v1/payment_intents in that version that the stand-in implements.
PARAMETERS = ("amount", "currency", "payment_method", "allowed_payment_method_types", "confirm", "error_on_requires_action", "metadata")
PAYMENT_METHODS = ("pm_visa", "pm_declined", "pm_used", "pm_lost", "pm_slow", "pm_processing", "pm_500_charged", "pm_500")


def error(status, type, message, **details):
    return status, {"error": {"type": type, "message": message, **details}}


class StandIn(ThreadingHTTPServer):
    def __init__(self):
        super().__init__(("127.0.0.1", 0), _Handler)
        self.intents = []
        self.refusal = None  # an error of layer 1 that every request gets
        self.search_lags = True  # the search finds nothing yet
        self.charging, self.release = threading.Event(), threading.Event()  # for pm_slow
        self._lock, self._parameters, self._responses = threading.Lock(), {}, {}

    def create(self, key, parameters):
        """Return status, body, and whether they are replayed."""
        for name in parameters:
            if name.partition("[")[0] not in PARAMETERS:
                return *error(400, "invalid_request_error", f"Unknown parameter {name}", code="parameter_unknown", param=name), False
        if parameters["payment_method"] not in PAYMENT_METHODS:
            return *error(400, "invalid_request_error", "No such PaymentMethod", code="resource_missing", param="payment_method"), False
        if int(parameters["amount"]) < 50:
            return *error(400, "invalid_request_error", "The amount is too small", code="amount_too_small", param="amount"), False
        with self._lock:
            if self._parameters.get(key, parameters) != parameters:
                return *error(400, "idempotency_error", "The key was first used with other parameters"), False
            if key in self._responses:
                return *self._responses[key], True
            if key in self._parameters:
                return *error(409, "invalid_request_error", "Another request with this key is in flight", code="idempotency_key_in_use"), False
            self._parameters[key] = parameters
        self._responses[key] = self._execute(parameters)
        return *self._responses[key], False

    def _execute(self, parameters):
        method = parameters["payment_method"]
        if method == "pm_declined":
            return error(402, "card_error", "Your card was declined.", code="card_declined")
        if method == "pm_used":
            return error(400, "invalid_request_error", "This PaymentMethod was used before")
        if method == "pm_slow":
            self.charging.set()
            self.release.wait(60)
        intent = {
            "object": "payment_intent",
            "id": f"pi_{len(self.intents) + 1}",
            "status": {"pm_processing": "processing", "pm_500": "requires_payment_method"}.get(method, "succeeded"),
            "metadata": {"operation": parameters.get("metadata[operation]")},
        }
        self.intents.append(intent)
        return error(500, "api_error", "Something went wrong") if method.startswith("pm_500") else (200, dict(intent))

    def search(self, query):
        found = [i for i in self.intents if not self.search_lags and query == f"metadata['operation']:'{i['metadata']['operation']}'"]
        return {"object": "search_result", "data": found, "has_more": False, "next_page": None}


class _Handler(BaseHTTPRequestHandler):
    def do_POST(self):
        parameters = dict(parse_qsl(self.rfile.read(int(self.headers["Content-Length"])).decode()))
        if self._admit():
            status, body, replayed = self.server.create(self.headers["Idempotency-Key"] or object(), parameters)
            if replayed or parameters["payment_method"] != "pm_lost":  # for pm_lost, the connection just closes
                self._send(status, body, replayed)

    def do_GET(self):
        url = urlsplit(self.path)
        if not self._admit():
            return
        if url.path == "/v1/payment_intents/search":
            self._send(200, self.server.search(dict(parse_qsl(url.query))["query"]))
        else:
            self._send(200, next(intent for intent in self.server.intents if url.path == "/v1/payment_intents/" + intent["id"]))

    def _admit(self):
        refusal = self.server.refusal
        if self.headers["Stripe-Version"] != API_VERSION:
            refusal = error(400, "invalid_request_error", f"The stand-in knows only the API version {API_VERSION}")
        if self.headers["Authorization"] != "Bearer " + API_KEY:
            refusal = error(401, "invalid_request_error", "Invalid API key")
        if refusal:
            self._send(*refusal)
        return not refusal

    def _send(self, status, body, replayed=False):
        self.send_response(status)
        self.send_header("Content-Type", "application/json")
        if replayed:
            self.send_header("Idempotent-Replayed", "true")
        self.end_headers()
        self.wfile.write(json.dumps(body).encode())

    def log_message(self, *_):
        pass

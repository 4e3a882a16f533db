# The configuration of a sidecar gateway: /etc/onced-gateway.yaml. Use the same file for every
# instance of the service.
nodes: [10.0.0.1:8001, 10.0.0.2:8001, 10.0.0.3:8001]
# The address for clients. For clients on other hosts, use this host's address, such as 10.0.0.9:9001. Then also
# set http-cert and http-key, or insecure: true on a trusted network.
listen: 127.0.0.1:9001
# The service name scopes the idempotency keys. If it changes, existing keys no longer match, so retries run again.
service: payments
# Who the callers are. This value is right only if Authorization alone tells them apart. For users with sessions or
# renewed tokens, replace it with caller-url: /me. See docs/gateway/key-scope.md.
namespace: authorization
upstream: http://127.0.0.1:9900
metrics-addr: 127.0.0.1:9101
# On shutdown, report not ready for this long before refusing connections, so that the load balancer notices.
drain-delay: 3s
# The CA certificate that verifies the nodes, and the gateway's token. The user onced must be able to
# read both files, and no other user may read the token:
#   umask 077
#   onced cert ca /etc/onced.pem >/etc/onced-ca.pem &&
#     onced token create payments --role gateway --service payments >/etc/onced-gateway.token.new &&
#     mv /etc/onced-gateway.token.new /etc/onced-gateway.token &&
#     chown onced: /etc/onced-ca.pem /etc/onced-gateway.token
tls: /etc/onced-ca.pem
token-file: /etc/onced-gateway.token
# To reject requests without an idempotency key:
#key: required

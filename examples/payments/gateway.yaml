# Settings for the gateway in front of this service. With them a customer pays once, even if an app
# sends the same order under a new key, or the service fails after it has charged the card:
#
#   onced gateway --config examples/payments/gateway.yaml --nodes 127.0.0.1:8001
upstream: http://127.0.0.1:9900
service: payments
caller-url: /me                # keys are scoped by customer, so a retry may have a renewed token
routes:
  - path: /charges
    preset: payment            # requires a key, refuses duplicates, and allows cancellation
    settle: /charges/outcome   # the endpoint for outcome checks after a lost response
    same: [order, amount]      # a charge with the same values is a duplicate, though its key is another

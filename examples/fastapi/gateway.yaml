# The configuration of the gateway in front of this shop. examples/README.md says how to start it.
upstream: http://127.0.0.1:9900
service: shop
caller-url: /me                # keys are scoped by customer, so a retry may have a renewed token
caller-id: id
routes:
  - path: /charges
    preset: payment            # requires a key, refuses duplicates, and allows cancellation
    settle: /charges/outcome   # the endpoint for outcome checks after a lost response
    same: [order, amount]      # a request with the same values under another key is a duplicate

# Configuration of the gateway in front of this shop. examples/README.md says how to start it.
upstream: http://127.0.0.1:9900
service: shop
caller-url: /me                # scopes keys by customer, so a retry with a renewed token is still a retry
caller-id: id
routes:
  - path: /charges
    preset: payment            # requires a key, refuses duplicates, and allows cancellation
    settle: /charges/outcome   # where the gateway checks the outcome after a lost response
    same: [order, amount]      # a charge with the same values is a duplicate, even under another key

# Settings for the gateway in front of this shop. examples/README.md says how to start it.
upstream: http://127.0.0.1:9900
service: shop
caller-url: /me                # a key belongs to the customer, whose token may be renewed
caller-id: id
routes:
  - path: /charges
    preset: payment            # requires keys, refuses duplicates, and lets customers cancel
    settle: /charges/outcome   # where the shop says what became of a charge
    same: [order, amount]      # a charge with the same values is a duplicate, though its key is another

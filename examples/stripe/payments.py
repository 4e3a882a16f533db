"""The ledger's `charge` and `book` for Stripe. docs/gateway/ledger.md has the table of cases.

`charge` may be a repeat of a call that charged the card and lost its response. So an error is a
result only if it proves that no call with this key has charged, or ever will.
"""

import onced
import stripe
from onced.sqlalchemy import SQLAlchemyAdapter
from sqlalchemy import text

# Stripe keeps an idempotency key for at least 24 hours.
REPEAT_FOR = "23h"
# Without this, each release of the library would send its own version, and a repeat could differ from the first call.
API_VERSION = "2026-12-16.endive"
errors = stripe if hasattr(stripe, "CardError") else stripe.error  # where old releases of the library have them


def charge(operation, order):
    """Return the PaymentIntent, or the error with which Stripe refused it. Raise if the outcome is unknown."""
    try:
        # Every parameter comes from the stored input, since Stripe refuses a repeat that differs.
        intent = stripe.PaymentIntent.create(
            amount=order["amount"],
            currency=order["currency"],
            payment_method=order["payment_method"],
            allowed_payment_method_types=["card"],
            confirm=True,
            error_on_requires_action=True,  # a card that needs 3D Secure is declined
            metadata={"operation": operation},
            idempotency_key=operation,
            stripe_version=API_VERSION,
        )
    except errors.CardError as decline:
        return decline
    except errors.InvalidRequestError as error:
        # At a repeat, the error may be new: with the key of another account, Stripe knows no such payment
        # method. An error that is not about the customer's values may be ours, and a deployment can mend it.
        bad_order = onced.is_first_charge() and error.param in ("payment_method", "amount")
        if bad_order or error.headers.get("Idempotent-Replayed") == "true":
            return error
        raise
    except errors.APIError as error:
        # Stripe replays a 500 for as long as it keeps the key, even if the card was charged.
        if error.http_status == 500:
            for found in stripe.PaymentIntent.search(query=f"metadata['operation']:'{operation}'", stripe_version=API_VERSION).data:
                if found.status == "succeeded":
                    return found
        raise  # finding nothing proves nothing: the search lags, and Stripe may still complete the charge
    if intent.status != "succeeded":
        intent = stripe.PaymentIntent.retrieve(intent.id, stripe_version=API_VERSION)  # a replayed response has the old status
    if intent.status not in ("succeeded", "requires_payment_method", "canceled"):
        raise RuntimeError(f"the PaymentIntent {intent.id} is still {intent.status}")
    return intent


def book(session, order, result):
    """Book a payment that succeeded. This is committed once, together with the response."""
    if isinstance(result, errors.CardError):
        return 402, {"error": result.user_message}  # Stripe writes only these messages for customers
    if isinstance(result, errors.InvalidRequestError) or result.status != "succeeded":
        return 402, {"error": "This payment method cannot be charged."}
    session.execute(
        text("INSERT INTO bookings (customer, order_id, charge, amount) VALUES (:customer, :order, :charge, :amount)"),
        dict(order, charge=result.id),
    )
    return 201, {"id": result.id}


def new_ledger(sessions):
    """Return the ledger for a sessionmaker. Set stripe.api_key before it runs."""
    return onced.Ledger(SQLAlchemyAdapter(sessions), charge=charge, book=book, repeat_for=REPEAT_FOR)

"""Tests payments.py with Stripe's library against stand_in.py, on the PostgreSQL in DATABASE_URL.

The database needs ledger.sql and ../fastapi/schema.sql.
"""

import json
import logging
import os
import threading
import unittest
import uuid
from concurrent.futures import ThreadPoolExecutor

import stripe
from payments import API_VERSION, errors, new_ledger
from sqlalchemy import create_engine, text
from sqlalchemy.orm import sessionmaker
from stand_in import API_KEY, StandIn, error

os.environ["no_proxy"] = "127.0.0.1"
stripe.api_base = "http://127.0.0.1:0"  # until setUp has a stand-in: never the default, which is Stripe
stripe.enable_telemetry = False
stripe.max_network_retries = 0  # so that each call of the ledger is one request
logging.getLogger("onced").disabled = True  # these tests cause errors on purpose

engine = create_engine(os.environ["DATABASE_URL"])
ledger = new_ledger(sessionmaker(engine))


class Payments(unittest.TestCase):
    def setUp(self):
        self.stripe = StandIn()
        threading.Thread(target=self.stripe.serve_forever, args=(0.01,)).start()
        self.addCleanup(self.stripe.server_close)
        self.addCleanup(self.stripe.shutdown)
        stripe.api_base, stripe.api_key = f"http://127.0.0.1:{self.stripe.server_port}", API_KEY
        self.operation = uuid.uuid4().hex

    def headers(self):
        return {"Onced-Operation": self.operation, "Onced-Fence": "1"}

    def pay(self, payment_method, amount=4200):
        order = {"customer": "ann", "order": self.operation, "amount": amount, "currency": "eur", "payment_method": payment_method}
        return ledger.run(self.headers(), order)

    def outcome(self):
        """Run an outcome check, as the gateway does after a 408."""
        return ledger.outcome(self.headers()).headers["Onced-Outcome"]

    def assertBooked(self, count):
        """Check that exactly the charges that succeeded are booked, and their number."""
        with engine.connect() as db:
            booked = db.execute(text("SELECT charge FROM bookings WHERE order_id = :id"), {"id": self.operation}).scalars().all()
        self.assertEqual(booked, [intent["id"] for intent in self.stripe.intents if intent["status"] == "succeeded"])
        self.assertEqual(len(booked), count)

    def test_a_payment_is_charged_and_booked_once(self):
        self.assertEqual([self.pay("pm_visa").status, self.pay("pm_visa").status, self.outcome()], [201, 201, "201"])
        self.assertBooked(1)

    def test_the_stand_in_refuses_an_unknown_parameter_and_another_version(self):
        payment = {"amount": 4200, "currency": "eur", "payment_method": "pm_visa", "stripe_version": API_VERSION}
        for wrong in {"payment_method_types": ["card"]}, {"stripe_version": "2020-08-27"}:
            self.assertRaises(errors.InvalidRequestError, stripe.PaymentIntent.create, **payment | wrong)

    def test_a_decline_is_a_result(self):
        answer = self.pay("pm_declined")
        self.assertEqual((answer.status, json.loads(answer.body)), (402, {"error": "Your card was declined."}))
        self.assertBooked(0)

    def test_an_invalid_value_of_the_customer_is_a_result(self):
        for payment in ("pm_unknown", 4200), ("pm_visa", 1):
            self.operation = uuid.uuid4().hex
            self.assertEqual(self.pay(*payment).status, 402)
            self.assertBooked(0)

    def test_any_other_400_is_a_result_once_it_is_replayed(self):
        self.assertEqual([self.pay("pm_used").status, self.outcome()], [408, "402"])
        self.assertBooked(0)

    def test_an_error_before_the_idempotency_layer_says_nothing_about_the_first_call(self):
        self.assertEqual(self.pay("pm_lost").status, 408)
        stripe.api_key = "sk_test_revoked"
        self.assertEqual(self.outcome(), "pending")
        stripe.api_key = API_KEY
        for self.stripe.refusal in (
            error(429, "invalid_request_error", "Too many requests", code="rate_limit"),
            error(403, "invalid_request_error", "The key lacks a permission"),
            error(400, "invalid_request_error", "Unknown parameter", code="parameter_unknown", param="confirm"),
            error(400, "invalid_request_error", "No such PaymentMethod", code="resource_missing", param="payment_method"),  # another account
            error(503, "api_error", "Unavailable"),
        ):
            self.assertEqual(self.outcome(), "pending")
        self.stripe.refusal = None
        self.assertEqual(self.outcome(), "201")
        self.assertBooked(1)

    def test_an_idempotency_error_is_no_decline(self):
        self.assertEqual(self.pay("pm_lost").status, 408)
        with engine.begin() as db:  # the same happens if a deploy changes the parameters
            change = text("UPDATE onced_ledger SET input = CAST(input AS jsonb) || :change WHERE operation = :id")
            db.execute(change, {"change": '{"currency": "usd"}', "id": self.operation})
        self.assertEqual([self.outcome(), len(self.stripe.intents)], ["pending", 1])

    def test_a_concurrent_request_leaves_the_outcome_unknown(self):
        with ThreadPoolExecutor() as threads:
            first = threads.submit(self.pay, "pm_slow")
            self.assertTrue(self.stripe.charging.wait(60))
            during = self.outcome()
            self.stripe.release.set()
        self.assertEqual([during, first.result().status, self.outcome()], ["pending", 201, "201"])
        self.assertBooked(1)

    def test_a_repeated_500_is_resolved_by_finding_the_payment(self):
        self.assertEqual([self.pay("pm_500_charged").status, self.outcome()], [408, "pending"])
        self.stripe.search_lags = False
        self.assertEqual(self.outcome(), "201")
        self.assertBooked(1)

    def test_a_repeated_500_without_a_charge_stays_unknown(self):
        self.stripe.search_lags = False
        self.assertEqual([self.pay("pm_500").status, self.outcome()], [408, "pending"])
        self.assertBooked(0)

    def test_a_payment_that_is_processing_waits_for_its_end(self):
        for status, outcome in ("requires_payment_method", "402"), ("succeeded", "201"):
            self.operation = uuid.uuid4().hex
            self.assertEqual([self.pay("pm_processing").status, self.outcome()], [408, "pending"])
            self.stripe.intents[-1]["status"] = status
            self.assertEqual(self.outcome(), outcome)
        self.assertBooked(1)


if __name__ == "__main__":
    unittest.main()

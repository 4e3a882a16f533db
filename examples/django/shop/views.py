"""A shop that charges and books each order once, even if it is killed. examples/README.md says how to run it."""

import json
import urllib.error
import urllib.request

import onced.django  # ledger
from django import forms
from django.conf import settings
from django.db import transaction  # ledger
from django.http import JsonResponse
from django.views.decorators.http import require_POST

from .login import token_required
from .models import Booking


class OrderForm(forms.Form):
    order = forms.CharField(max_length=200)
    amount = forms.IntegerField(min_value=1, max_value=2**31 - 1)  # cents
    card = forms.CharField(max_length=200)

    def clean_order(self):
        if not self.cleaned_data["order"].isprintable():  # PostgreSQL cannot store every character
            raise forms.ValidationError("It has characters that cannot be printed.")
        return self.cleaned_data["order"]


def charge(operation, order):  # ledger
    """Charge the card. Return the charge's id, or None if the payment provider refused the card."""
    body = json.dumps({"amount": order["amount"], "card": order["card"]}).encode()
    request = urllib.request.Request(settings.PROCESSOR_URL + "/charges", body)
    request.add_header("Idempotency-Key", operation)  # ledger
    try:
        with urllib.request.urlopen(request, timeout=30) as response:
            return json.load(response)["id"]
    except urllib.error.HTTPError as error:
        about_first_call = onced.is_first_charge() or error.headers["Idempotent-Replayed"] == "true"  # ledger
        if error.code == 402 or (error.code == 400 and about_first_call and json.load(error).get("type") != "idempotency_error"):
            return None  # declined, or no such card
        raise  # this call or an earlier one may have charged the card


def book(tx, order, charge_id):  # ledger
    """Book the charge. This is committed once, together with the response."""
    if charge_id is None:
        return 402, {"error": "the card was declined"}
    booking = Booking.objects.create(customer=order["customer"], order=order["order"], charge=charge_id, amount=order["amount"])
    return 201, {"id": charge_id, "booking": booking.id}


ledger = onced.Ledger(onced.django.DjangoAdapter(), charge=charge, book=book, repeat_for="23h")  # ledger
outcome = onced.django.outcome_view(ledger)  # ledger


@transaction.non_atomic_requests  # ledger
@require_POST
@token_required
def pay(request):
    try:
        form = OrderForm(dict(json.loads(request.body)))
    except (ValueError, TypeError):
        return JsonResponse({"error": "the body is not a JSON object"}, status=400)
    if not form.is_valid():  # validate first: book runs after the charge
        return JsonResponse({"error": form.errors}, status=422)
    return onced.django.response(ledger.run(request.headers, dict(form.cleaned_data, customer=request.customer)))  # ledger


@token_required
def bookings(request):
    rows = Booking.objects.filter(customer=request.customer).order_by("id").values("order", "charge", "amount")
    return JsonResponse({"bookings": list(rows)})

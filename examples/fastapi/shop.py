"""A shop that charges and books each order once, even if it is killed. examples/README.md says how to run it.

The lines that exist only so that the gateway can check on a lost response are marked "settle".
"""

import json
import os
import time
import urllib.error
import urllib.request

import jwt
from fastapi import Depends, FastAPI, Header, HTTPException, Request, Response
from onced import Ledger, is_first_charge  # settle
from psycopg.rows import dict_row
from psycopg_pool import ConnectionPool
from pydantic import BaseModel, Field

SECRET = os.environ["JWT_SECRET"]
PROCESSOR = "http://" + os.environ.get("PROCESSOR_ADDR", "127.0.0.1:9901")

pool = ConnectionPool(os.environ["DATABASE_URL"], kwargs={"row_factory": dict_row}, open=True)
app = FastAPI()
app.router.redirect_slashes = False  # a payment has one URL: /charges/ gets 404


class Order(BaseModel):
    order: str = Field(min_length=1, max_length=200)
    amount: int = Field(gt=0, lt=2**31)  # cents
    card: str = Field(min_length=1, max_length=200)


def customer(authorization: str = Header("")) -> str:
    """Return the customer whom the request's token names."""
    try:
        token = authorization.removeprefix("Bearer ")
        return jwt.decode(token, SECRET, algorithms=["HS256"], options={"require": ["sub", "exp"]})["sub"]
    except jwt.InvalidTokenError as error:
        raise HTTPException(401, f"the token is not valid: {error}", {"WWW-Authenticate": "Bearer"})


def charge(operation, order):  # settle
    """Charge the card. Return the charge's id, or None if the payment provider refused the card."""
    body = json.dumps({"amount": order["amount"], "card": order["card"]}).encode()
    request = urllib.request.Request(PROCESSOR + "/charges", body)
    request.add_header("Idempotency-Key", operation)  # settle
    try:
        with urllib.request.urlopen(request, timeout=30) as response:
            return json.load(response)["id"]
    except urllib.error.HTTPError as error:
        about_first_call = is_first_charge() or error.headers["Idempotent-Replayed"] == "true"  # settle
        if error.code == 402 or (error.code == 400 and about_first_call and json.load(error).get("type") != "idempotency_error"):
            return None  # declined, or no such card
        raise  # this call or an earlier one may have charged the card


def book(tx, order, charge_id):  # settle
    """Book the charge. This is committed once, together with the response."""
    if charge_id is None:
        return 402, {"error": "the card was declined"}
    booking = tx.execute(
        "INSERT INTO bookings (customer, order_id, charge, amount) VALUES (%s, %s, %s, %s) RETURNING id",
        (order["customer"], order["order"], charge_id, order["amount"]),
    ).fetchone()
    return 201, {"id": charge_id, "booking": booking["id"]}


ledger = Ledger(pool, charge=charge, book=book, repeat_for="23h")  # settle


@app.post("/charges")
def pay(request: Request, order: Order, who: str = Depends(customer)):
    if not order.order.isprintable():  # check before the charge: PostgreSQL cannot book a NUL
        raise HTTPException(422, "order has characters that cannot be printed")
    return Response(*ledger.run(request.headers, dict(order, customer=who)))  # settle


@app.post("/charges/outcome")  # settle
def outcome(request: Request):  # settle
    return Response(*ledger.outcome(request.headers))  # settle


@app.get("/bookings")
def bookings(who: str = Depends(customer)):
    with pool.connection() as db:
        rows = db.execute('SELECT order_id AS "order", charge, amount FROM bookings WHERE customer = %s ORDER BY id', (who,))
        return {"bookings": rows.fetchall()}


@app.get("/me")
def me(who: str = Depends(customer)):
    """Identify the caller for the gateway, so that a retry with a renewed token is still a retry."""
    return {"id": who}


@app.post("/token/{name}")
def token(name: str):
    """Stand in for your login. It asks for no password: remove it from a real shop."""
    return Response(jwt.encode({"sub": name, "exp": time.time() + 300}, SECRET), media_type="text/plain")

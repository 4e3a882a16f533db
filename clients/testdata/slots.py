"""Tests the queue on a virtual clock, with one slot in each lane."""

import queue
import threading
import unittest
from unittest import mock

from onced import _slots
from onced._slots import Slots, Ticket

_slots._RESOURCE_SLOTS = _slots._JOB_SLOTS = 1


class Time:
    """Replaces the module `time`. Once `runs` is set, each sleep takes `length`, in which the process uses `cpu`."""

    def __init__(self, length, cpu):
        self.length, self.cpu, self.now, self.used, self.runs = length, cpu, 0.0, 0.0, threading.Event()

    def monotonic(self):
        return self.now

    def process_time(self):
        return self.used

    def sleep(self, _):
        self.runs.wait()
        self.now, self.used = self.now + self.length, self.used + self.cpu


class Queue(unittest.TestCase):
    def begin(self, most_in_flight, length=0.01, cpu=0.0):
        _slots.time = self.time = Time(length, cpu)
        _slots._MOST_IN_FLIGHT, self.slots, self.turns = most_in_flight, Slots(), queue.SimpleQueue()

    def tearDown(self):
        """Let the time run until the queue is empty."""
        self.time.runs.set()
        for thread in set(threading.enumerate()) - {threading.current_thread()}:
            thread.join(30)

    def take(self, kind):
        self.assertTrue(self.slots.take(ticket := Ticket(kind, 30)))
        return ticket

    def queue(self, kind, timeout=30):
        self.slots.queue(ticket := Ticket(kind, timeout), lambda: self.turns.put(self.time.now))
        return ticket

    def send(self, ticket, took, body_size=0):
        self.slots.note_sent(ticket, body_size)
        self.time.now += took
        self.slots.free(ticket)

    def check_second_call(self, kind, timeout, *, sent, after):
        self.take(kind)
        second = self.queue(kind, timeout)
        self.tearDown()
        self.assertAlmostEqual(self.turns.get_nowait(), after, delta=0.011)
        self.assertEqual(second.admitted, sent)

    def test_overdue_call_gives_up_its_slot(self):
        for process, length, cpu, after in (
            ("idle", 0.01, 0, 0.05),
            ("half busy", 0.01, 0.005, 0.1),
            ("busy", 0.01, 0.01, 0.25),
            ("busy on four CPUs", 0.01, 0.04, 0.25),
            ("busy on a fifth of a CPU", 0.1, 0.02, 1.6),
        ):
            with self.subTest(process):
                self.begin(2, length, cpu)
                self.check_second_call("resource", 30, sent=True, after=after)

    def test_new_work_needs_time_for_its_response(self):
        for kind, timeout, after in ("resource", 3, 2), ("claim", 3, 2), ("claim", 1, 0.5), ("renewal", 1, 1), ("outcome", 1, 1):
            with self.subTest(kind):
                self.begin(1)
                self.check_second_call(kind, timeout, sent=False, after=after)

    def test_only_calls_on_resources_are_sent_late_if_responses_are_fast(self):
        """50 calls of 30 ms need 1.5 s, and have 2 s."""
        for kind, want in ("resource", 50), ("claim", 34):
            with self.subTest(kind):
                self.begin(1)
                tickets = [self.take(kind)] + [self.queue(kind, 2) for _ in range(49)]
                for ticket in tickets:
                    self.send(ticket, took=0.03)
                self.tearDown()
                self.assertEqual([ticket.started for ticket in tickets if ticket.admitted], [0] * want)

    def test_large_bodies_keep_their_slots_unless_a_fast_one_has_just_ended(self):
        for took, pause, sent in (3, 0, False), (0.2, 0, True), (0.2, 1.1, False):
            with self.subTest(took=took, pause=pause):
                self.begin(20)
                self.send(self.take("outcome"), took, 600_000)
                self.time.now += pause
                self.slots.note_sent(self.take("outcome"), 2_400_000)
                second = self.queue("outcome")
                self.tearDown()
                self.assertEqual(second.admitted, sent)

    def test_async_call_gets_time_for_its_response(self):
        self.begin(1)
        first, second = self.take("async"), self.queue("async")
        self.time.now = 29.5
        self.slots.free(first)
        self.assertEqual((second.admitted, second.started + second.timeout), (True, 30.5))

    def test_async_call_times_out_after_freezegun(self):
        self.begin(1)
        self.time.now = 100
        self.slots.note_served()
        self.time.now = 0
        self.check_second_call("async", 1, sent=False, after=1)

    def test_outcome_gets_room_before_a_claim(self):
        self.begin(3)
        first, _ = self.take("claim"), self.take("outcome")
        self.time.now += 1
        self.take("claim")
        self.time.now += 1
        claim, outcome = self.queue("claim"), self.queue("outcome")
        self.slots.free(first)
        self.assertEqual((claim.admitted, outcome.admitted), (False, True))

    def offer(self, kind, count):
        """Begin calls that get no response, each when the one before is overdue. Return those that are sent."""
        tickets = [Ticket(kind, 0) for _ in range(count)]
        for ticket in tickets:
            self.time.now += 1
            self.slots._clock.advance(1)  # as the thread that looks would, which sleeps until tearDown
            self.slots.queue(ticket, lambda: None)
            self.slots.fill(kind)
        return [ticket for ticket in tickets if ticket.admitted]

    def test_few_calls_are_sent_in_an_outage(self):
        self.begin(512)
        sent = self.offer("resource", 200)
        self.assertEqual(len(sent), 128)
        self.slots.note_served(replayed=True)
        self.slots.free(sent[0])
        self.assertEqual(len(self.offer("resource", 2)), 1)
        self.assertEqual([len(self.offer(kind, 1)) for kind in ("renewal", "outcome")], [1, 1])

    def test_calls_at_a_hung_node_do_not_stop_those_that_other_nodes_serve(self):
        self.begin(512)
        for want in 100, 100, 100, 100, 100, 12:
            self.assertEqual(len(self.offer("resource", 100)), want)
            self.slots.note_served()

    def test_busy_keys_and_refusals_are_no_outage(self):
        self.begin(512)
        self.assertEqual(len(self.offer("wait", 200)), 200)
        for ticket in self.offer("claim", 100):
            self.slots.note_refused(ticket)
        self.assertEqual(len(self.offer("resource", 128)), 128)

    def test_interrupt_in_the_queue(self):
        self.begin(1)
        first = self.take("claim")
        with mock.patch("threading.Thread.start", side_effect=KeyboardInterrupt):
            self.assertRaises(KeyboardInterrupt, self.take, "claim")
        self.slots.free(first)
        self.check_second_call("claim", 1, sent=False, after=0.5)

    def test_interrupt_while_a_call_gets_its_thread(self):
        self.begin(1)
        self.slots.queue(Ticket("claim", 30), mock.Mock(side_effect=KeyboardInterrupt))
        self.assertRaises(KeyboardInterrupt, self.slots.fill, "claim")
        self.assertTrue(self.slots.take(Ticket("claim", 0)))


unittest.main()

// Twelve callers place equal orders until the standard input ends.
import { setTimeout } from "node:timers/promises";
import { Onced } from "onced";

const onced = new Onced({ nodes: process.env.ONCED_ADDR.split(",") });

process.stdin.resume();
do {
  await Promise.all(Array.from({ length: 12 }, () => onced.createResource({ item: "book" })));
  await setTimeout(100);
} while (!process.stdin.readableEnded);

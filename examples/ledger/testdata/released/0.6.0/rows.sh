#!/usr/bin/env bash
# Prints rows.sql: a row of each kind, stored by the ledger.sql beside this file.
# Its argument is the URL of an empty database.
set -euo pipefail
psql "$1" -Xq -1 -v ON_ERROR_STOP=1 -f "$(dirname "$0")/ledger.sql" -f - >/dev/null <<'END'
SELECT onced_outcome('refused', '5', 'aa');
SELECT onced_begin('begun', '5', 'charge', '{"amount":4200}', '100 years', 'aa');
SELECT onced_begin('unrepeated', '5', 'charge', '{"amount":4200}', NULL, 'aa');
SELECT onced_begin('done', '5', 'charge', '{"amount":4200,"order":"7"}', '23 hours', 'aa');
SELECT onced_finish('done');
SELECT onced_answer('done', 201, '{"Location":"/7"}', '\x00ff');
SELECT onced_begin('done', '6', 'charge', '{"amount":1}', '23 hours', 'bb');
SELECT onced_begin('accepted', '5', 'charge', '{"amount":4200}', '100 years', 'aa');
SELECT onced_begin('accepted', '6', 'charge', '{"amount":4200}', '100 years', 'bb');
SELECT onced_outcome('accepted', '7', 'cc');
END
pg_dump "$1" --data-only --column-inserts --table onced_ledger | sed -n 's/^INSERT INTO public\./INSERT INTO /p'

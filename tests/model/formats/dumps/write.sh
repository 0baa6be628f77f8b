#!/bin/bash
# Writes the dumps of this folder into OUT. The rows are our own, and test_dumps.py has their values.
# It needs scratch servers on 127.0.0.1 without passwords, and MariaDB must be allowed to write into OUT.
# The committed files are from PostgreSQL 18.6 and MariaDB 10.11.19.
set -euo pipefail
cd "${OUT:?}"
pg() { psql -X -q -v ON_ERROR_STOP=1 -h 127.0.0.1 -p "${PG_PORT:?}" -U postgres "$@"; }
maria() { mariadb --no-defaults --default-character-set=utf8mb4 -h 127.0.0.1 -P "${MARIADB_PORT:?}" -u root "$@"; }

notes=$(cat <<'SQL'
create table note (id int primary key, text text, price decimal(8, 3));
insert into note values (1, E'Mill Lane 4\nLeeds', 1.25), (2, E'OFFICE\\kim', null), (3, '', 2), (4, null, 3),
  (5, E'a\tb, c; d|é', 4), (6, E'dos\r\nmac\rend\\', 5), (7, E'\\N', 6), (8, 'a 24" screen', 7), (9, '"Rain"', 8),
  (10, 'NULL', 9);
SQL
)

pg -c "$notes"
pg -c "copy note to stdout" > pg-text.txt
pg -c "copy note to stdout (delimiter '|', null 'nil', header)" > pg-text-bars.txt
pg -c "copy note to stdout (format csv, header)" > pg-csv.txt
pg -c "copy note to stdout (format csv, header, null '\N')" > pg-csv-null.txt
pg <<'SQL'
create table typed (id int, data bytea, wait interval, tags text[], grid int[], flags bool[], blobs bytea[],
  waits interval[], times timestamptz[], prices numeric[]);
insert into typed values
  (1, '\x00ff5c', '3 days 04:05:06.789', array['a b', null, 'NULL', '', 'q"\', '{,}', '7', E'x\ny'], '{{1,2},{3,-4}}',
    '{t,f}', array['\x01'::bytea], '{1 day,-00:00:01}', '{2026-03-25 09:30+00}', '{1.250,12345678901234567890.1}'),
  (2, '', '-1 day +02:00', '{}', '{}', '{}', '{}', '{}', '{}', '{}'),
  (3, null, '-100:00:00.000001', null, null, null, null, null, null, null);
SQL
export PGTZ=UTC
pg -c "copy typed to stdout (header)" > pg-typed-text.txt
pg -c "copy typed to stdout (format csv, header)" > pg-typed-csv.txt

maria -e "create database dumps character set utf8mb4; use dumps; ${notes//E\'/\'}"
outfile() { maria dumps -e "select * from note $2 into outfile '$PWD/$1' $3"; }
outfile maria-text.txt "" ""
outfile maria-commas.txt "" "fields terminated by ','"
outfile maria-csv.txt "" "fields terminated by ',' optionally enclosed by '\"'"
outfile maria-csv-no-quote.txt "where id < 8" "fields terminated by ',' optionally enclosed by '\"'"
outfile maria-csv-crlf.txt "" "fields terminated by ';' enclosed by '\"' lines terminated by '\r\n'"
maria dumps -B -e "select * from note where id < 10" > maria-batch.txt

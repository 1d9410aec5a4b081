"""The rare rules of `kvstore import`, which end its help."""

from typing import Final

IMPORT_RULES: Final = """\
In the template of --key, double the braces that belong to the key itself, as in
'user/{{{id}}}/name'. A dot selects a field within an object. Without --key and --value, the key
and the value may each be {"base64": "…"}. With --value, the other fields may hold anything.

In every format, ttl_ms counts from the moment of the import. If the whole row is the value, or the
name is not in lower case, the field may also be data, so the import asks for --ttls or --no-ttls.

If --key gives one key to rows with different values, the import stops, unless you give --last-wins.
It compares each row with the first 500,000 keys. If the field is named key, the last row wins.

An import stores text as it is, and any other JSON value as JSON. No number is rounded, and only the
spelling of a short number may change, as from 1.50 to 1.5. NaN becomes null, and Infinity the text
infinity. Cells of CSV and TSV are text, so 007 stays as it is. Without --strip-spaces or
--keep-spaces, the spaces around cells of CSV are removed if the header has such spaces, as in 'key,
value', or a quoted cell has them within 100 lines of the first cell that does. Otherwise the
import asks for one of these options at the first such cell that it needs. TSV keeps its spaces.

Without options, the command infers the format from the name and content of FILE, detects UTF-16 and
UTF-32, and detects a comma, a semicolon, a tab or | as the delimiter. It skips blank lines,
repeated headers, the rule under a header, a count such as (2 rows), and PowerShell's #TYPE line.
With --no-header, the columns are key and value unless you give --key. The import asks for
--delimiter if several characters fit, and for --spreadsheet or --no-spreadsheet at a cell such as
'=1+1. Between tabs or bars, it asks for --quotes or --no-quotes if double quotes enclose a cell
for no evident reason, or join lines that look like rows.

Give --escapes for the text formats of PostgreSQL's COPY, MySQL, ClickHouse, Hive and jq's @tsv. A
cell \\N is then null, and double quotes are ordinary characters unless you also give --quotes.
Without --escapes or --no-escapes, the import asks at the first cell that may have escapes, such as
a\\tb. With --no-quotes, a cell \\N alone is text.

Export a database's table as JSON, with psql --csv or with mysql --batch. Only JSON and \\N tell
NULL from text. The import also reads Markdown and psql's aligned tables, and stops at a cell that
psql has visibly changed. Such tables hide the spaces at the end of a value, and show a tab as
spaces.

A file may have any size. One row of JSON may have 100 Mi characters and 2,000,000 items, and one
row of CSV or TSV 34 Mi characters and 65,536 cells. Decompressing xz or zstd may take 256 MiB of
memory.

If the import cannot tell whether a put was applied, it retries the put, and fails once a retry
stores nothing. The repetition is harmless unless somebody else writes the same keys meanwhile. The
registry of Redis collections is written last, so an import that fails lacks it.

JSON: {"records", "seconds", "records_per_second"}.

Parquet needs the extra parquet. Dates, times, UUIDs and infinity are stored as text, lists, structs
and maps as JSON, and NaN and missing values as null. Convert columns of DuckDB's INTERVAL and
VARIANT and of pandas' Period to text, if the import needs them. The index of pandas becomes a
field, unless it is one column of integers without a name. Spark's timestamps lose their nanoseconds
outside the years 1677 to 2262. Parquet from a pipe is first copied to TMPDIR.

In a directory of Parquet files, a partition such as year=2024/ becomes a number or a boolean if all
its values are, and otherwise text. The import names guessed types, folders without =, and the
hidden files that it skips. It refuses a table with unfinished rows in _temporary/.

Dumps of etcd and Consul need --format, which decodes their base64. The import refuses a dump
without that option, a file whose fields do not match it, and a dump that etcdctl's --limit has cut
short. Revisions and Consul's flags are not imported. A dump lacks the TTLs of etcd's leases, so
leased keys need --no-ttls, and then do not expire. Keys of several Consul namespaces need --key
'{namespace}/{key}'.

An import from Redis needs the extra redis. It copies all databases and types with their TTLs,
including HyperLogLogs, geo sets, and the last id, groups, consumers and pending entries of a
stream. It does not copy scripts, functions, users or notify-keyspace-events, and warns if that is
set. It refuses a server that is still loading, a replica that has lost its primary, and a kvstore
gateway.

Redis URLs:
  redis://HOST/3                  only database 3
  redis://USER@HOST               the password is in REDISCLI_AUTH
  redis://USER:PASSWORD@HOST
  rediss://HOST                   TLS
  rediss://HOST?ssl_ca_certs=FILE&ssl_certfile=FILE&ssl_keyfile=FILE

The Redis user needs +@read +eval_ro +info +select on all keys, but not MEMORY and CONFIG. +eval
may replace +eval_ro, as it must before Redis 7, but then the import waits during CLIENT PAUSE
WRITE. In kvstore, your role must read and write redis/, or for database 3 alone redis/3/ and
redis/imports/3/.

Every run reads all keys of Redis, about 1 MiB at a time, so the same command resumes an interrupted
import. A collection that differs is copied whole, and appears whole or not at all, so gateways and
other imports may run meanwhile. TTLs within 2 s count as equal, and idle times in streams are not
compared. TMPDIR needs room for up to eight large collections, at about three times their size.

Keys beyond the gateway's limits, types of modules, and databases above 15 cannot be copied. They
are listed on standard output, and the rest goes on. Hash fields lose their own TTLs (Redis 7.4),
with a warning and exit code 1.

A journal under redis/imports/ records what imports wrote. It remembers that somebody deleted a key
until the imported TTL would have ended. Once Redis is gone, remove the journal with kvstore
delete-range --prefix redis/imports/.

A key that Redis no longer has is deleted from kvstore if an import from the same Redis process
wrote it last. --verify lists all keys that only kvstore has.

The import keeps such a key, and lists it once, if the key has changed in kvstore, or if Redis or
its primary may have lost the key in a restart or a failover. It keeps and lists the key in every
run if a flush has left Redis empty, or if a database has lost most of its keys and more than 20. It
ignores a key that came from a server that shares no address, replication id or key with this one.
"""

-- sqlfence schema for SQLite, version 1.

-- The schema version, which lets an older program detect a newer schema.
CREATE TABLE IF NOT EXISTS palisade_schema (
    version INTEGER NOT NULL PRIMARY KEY
);

-- The highest accepted token of each resource. Delete rows only with
-- PruneFences, because a missing row allows stale writes otherwise.
-- "at" is the time of the last use, in Unix milliseconds. "registered" is always
-- zero, because SQLite has no concurrent writers.
-- "previous" is the token before the last update, which RETURNING cannot give.
CREATE TABLE IF NOT EXISTS palisade_fence (
    resource TEXT COLLATE BINARY NOT NULL PRIMARY KEY,
    token BIGINT NOT NULL CHECK (typeof(token) = 'integer' AND token > 0),
    previous BIGINT,
    registered BIGINT NOT NULL DEFAULT 0,
    at INTEGER NOT NULL DEFAULT (CAST((julianday('now') - 2440587.5) * 86400000 AS INTEGER))
);

-- The highest pruned token of each of 256 buckets of resources. It is the fence
-- of a resource that has no row. Each change increments the revision.
CREATE TABLE IF NOT EXISTS palisade_floor (
    bucket INTEGER NOT NULL PRIMARY KEY,
    token BIGINT NOT NULL DEFAULT 0 CHECK (token >= 0),
    revision BIGINT NOT NULL DEFAULT 0
);

INSERT INTO palisade_floor (bucket)
WITH RECURSIVE buckets (n) AS (SELECT 0 UNION ALL SELECT n + 1 FROM buckets WHERE n < 255)
SELECT n FROM buckets WHERE true ON CONFLICT (bucket) DO NOTHING;

-- The idempotency key and result of each completed write. Deleting a row allows
-- the write to be applied again. The "at" column is in Unix milliseconds.
-- The token and the value are NULL until the write has completed.
-- "lock_digest" is a hash of the write's exclusive lock keys, and "fingerprint"
-- is a hash of its request. NULL in either matches every later write.
CREATE TABLE IF NOT EXISTS palisade_operation (
    resource TEXT COLLATE BINARY NOT NULL,
    operation TEXT COLLATE BINARY NOT NULL,
    token BIGINT CHECK (token IS NULL OR typeof(token) = 'integer' AND token > 0),
    value BLOB,
    at INTEGER NOT NULL,
    lock_digest BLOB,
    fingerprint BLOB,
    PRIMARY KEY (resource, operation)
);

INSERT INTO palisade_schema (version) VALUES (1) ON CONFLICT (version) DO NOTHING;

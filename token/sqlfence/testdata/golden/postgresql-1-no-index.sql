-- sqlfence schema for PostgreSQL, version 1.

-- The schema version, which lets an older program detect a newer schema.
CREATE TABLE IF NOT EXISTS palisade_schema (
    version integer NOT NULL PRIMARY KEY
);

-- The highest accepted token of each resource. Delete rows only with
-- PruneFences, because a missing row allows stale writes otherwise.
-- "at" is the time of the last use. "registered" is the token of the resource's
-- row in palisade_registration, or zero.
-- "previous" is the token before the last update, which RETURNING cannot give.
-- The token has no CHECK, which PostgreSQL would parse again for every fenced
-- transaction. The guard validates each token that it reads or writes.
-- The "C" collation keeps the index valid when an operating system upgrade
-- changes locale sort orders.
CREATE TABLE IF NOT EXISTS palisade_fence (
    resource text COLLATE "C" NOT NULL PRIMARY KEY,
    token bigint NOT NULL,
    previous bigint,
    registered bigint NOT NULL DEFAULT 0,
    at timestamptz NOT NULL DEFAULT clock_timestamp()
);

-- The lease that may run concurrent transactions on each resource.
CREATE TABLE IF NOT EXISTS palisade_registration (
    resource text COLLATE "C" NOT NULL PRIMARY KEY,
    token bigint NOT NULL CHECK (token > 0)
);

-- The highest pruned token of each of 256 buckets of resources. It is the fence
-- of a resource that has no row. Each change increments the revision.
CREATE TABLE IF NOT EXISTS palisade_floor (
    bucket integer NOT NULL PRIMARY KEY,
    token bigint NOT NULL DEFAULT 0 CHECK (token >= 0),
    revision bigint NOT NULL DEFAULT 0
);

INSERT INTO palisade_floor (bucket)
SELECT generate_series(0, 255) ON CONFLICT (bucket) DO NOTHING;

-- The idempotency key and result of each completed write. Deleting a row allows
-- the write to be applied again.
-- The token and the value are NULL until the write has completed.
-- "lock_digest" is a hash of the write's exclusive lock keys, and "fingerprint"
-- is a hash of its request. NULL in either matches every later write.
CREATE TABLE IF NOT EXISTS palisade_operation (
    resource text COLLATE "C" NOT NULL,
    operation text COLLATE "C" NOT NULL,
    token bigint CHECK (token > 0),
    value bytea,
    at timestamptz NOT NULL,
    lock_digest bytea,
    fingerprint bytea,
    PRIMARY KEY (resource, operation)
);

INSERT INTO palisade_schema (version) VALUES (1) ON CONFLICT (version) DO NOTHING;

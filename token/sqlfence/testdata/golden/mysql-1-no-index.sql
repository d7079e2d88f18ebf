-- sqlfence schema for MySQL and MariaDB, version 1.

-- The schema version, which lets an older program detect a newer schema.
CREATE TABLE IF NOT EXISTS palisade_schema (
    version INTEGER NOT NULL PRIMARY KEY
) ENGINE = InnoDB;

-- The highest accepted token of each resource. Delete rows only with
-- PruneFences, because a missing row allows stale writes otherwise.
-- "at" is the time of the last use, in UTC. "registered" is the token of the
-- resource's row in palisade_registration, or zero.
-- VARBINARY keeps names distinct that differ only in case, accents or trailing
-- spaces. Every transaction that locks the fence changes the revision, which
-- lets the next one detect an outdated snapshot.
CREATE TABLE IF NOT EXISTS palisade_fence (
    resource VARBINARY(512) NOT NULL PRIMARY KEY,
    token BIGINT NOT NULL CHECK (token > 0),
    revision BIGINT NOT NULL DEFAULT 1,
    registered BIGINT NOT NULL DEFAULT 0,
    at DATETIME(6) NOT NULL DEFAULT CURRENT_TIMESTAMP(6)
) ENGINE = InnoDB;

-- The lease that may run concurrent transactions on each resource.
CREATE TABLE IF NOT EXISTS palisade_registration (
    resource VARBINARY(512) NOT NULL PRIMARY KEY,
    token BIGINT NOT NULL CHECK (token > 0)
) ENGINE = InnoDB;

-- The highest pruned token of each of 256 buckets of resources. It is the fence
-- of a resource that has no row. Each change increments the revision.
CREATE TABLE IF NOT EXISTS palisade_floor (
    bucket INTEGER NOT NULL PRIMARY KEY,
    token BIGINT NOT NULL DEFAULT 0 CHECK (token >= 0),
    revision BIGINT NOT NULL DEFAULT 0
) ENGINE = InnoDB;

INSERT INTO palisade_floor (bucket)
WITH RECURSIVE buckets (n) AS (SELECT 0 UNION ALL SELECT n + 1 FROM buckets WHERE n < 255)
SELECT n FROM buckets ON DUPLICATE KEY UPDATE bucket = bucket;

-- The idempotency key and result of each completed write. Deleting a row allows
-- the write to be applied again. The "at" column is in UTC.
-- The token and the value are NULL until the write has completed.
-- "lock_digest" is a hash of the write's exclusive lock keys, and "fingerprint"
-- is a hash of its request. NULL in either matches every later write.
CREATE TABLE IF NOT EXISTS palisade_operation (
    resource VARBINARY(512) NOT NULL,
    operation VARBINARY(255) NOT NULL,
    token BIGINT CHECK (token > 0),
    value MEDIUMBLOB,
    at DATETIME(6) NOT NULL,
    lock_digest VARBINARY(32),
    fingerprint VARBINARY(32),
    PRIMARY KEY (resource, operation)
) ENGINE = InnoDB;

INSERT INTO palisade_schema (version) VALUES (1) ON DUPLICATE KEY UPDATE version = version;

-- The connector's own tables. It creates them in the schema of `--schema`, which is first on its
-- search path. The table of a machine ends in `_instances`, so none of these can collide with one.

-- At most one row: the cluster to which this schema belongs.
CREATE TABLE cluster (
    is_only_row boolean PRIMARY KEY DEFAULT true CHECK (is_only_row),
    id text NOT NULL
);

-- Which copy of the connector runs the mirror, and which the outbox.
CREATE TABLE leases (
    part text PRIMARY KEY,
    holder text NOT NULL,
    expires_at timestamptz NOT NULL
);

CREATE TABLE outbox (
    id bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
    machine text NOT NULL,
    instance_id text NOT NULL,
    -- Without an event, the row creates the instance.
    event text,
    -- These are `json`, because `jsonb` refuses some values that Quorate accepts.
    data json,
    context json,
    created_at timestamptz NOT NULL DEFAULT clock_timestamp(),
    -- Not the id, which a restore of the database would give to another row.
    idempotency_key uuid NOT NULL DEFAULT gen_random_uuid(),
    -- How often the row was rejected as `forbidden`. It is appended to the key, which keeps that rejection.
    retries bigint NOT NULL DEFAULT 0,
    -- Committed before the row is sent. Keys are evicted in the end, and belong to one principal.
    first_attempt_at timestamptz,
    principal text,
    -- The row may have been applied at any time from this one on, without a record of it.
    in_doubt_since timestamptz,
    -- Tells the operator that the doubt holds even if the database has lost no commits.
    was_interrupted boolean NOT NULL DEFAULT false,
    -- Set when the row is postponed. No row of the instance is sent until it is cleared.
    retry_at timestamptz,
    postponed_for text,
    status text NOT NULL DEFAULT 'pending'
        CHECK (status IN ('pending', 'applied', 'deferred', 'rejected', 'failed', 'unknown', 'undone')),
    outcome jsonb,
    finished_at timestamptz,
    -- Instances take turns in this order. If two have the same hash, they only share their turn.
    instance_hash bigint GENERATED ALWAYS AS (hashtextextended(machine || '/' || instance_id, 0)) STORED
);
CREATE INDEX ON outbox (instance_hash, id)
    WHERE status = 'pending' AND first_attempt_at IS NULL AND retry_at IS NULL;
CREATE INDEX ON outbox (instance_hash) WHERE status = 'pending' AND retry_at IS NOT NULL;
CREATE INDEX ON outbox (retry_at) WHERE status = 'pending' AND postponed_for = 'quota_exceeded';
CREATE INDEX ON outbox (retry_at) WHERE status = 'pending' AND postponed_for <> 'quota_exceeded';
CREATE INDEX ON outbox (first_attempt_at, id) WHERE status = 'pending';
CREATE INDEX ON outbox (finished_at) WHERE status IN ('applied', 'deferred');

-- Changes whenever commits may have been lost. The timeline would miss the restore of a disk
-- snapshot, and the start time alone that of a dump.
CREATE FUNCTION incarnation() RETURNS text LANGUAGE sql STABLE AS $$
    SELECT extract(epoch FROM pg_postmaster_start_time()) || '/' || pg_relation_filepath('outbox')
$$;

-- Exactly one row.
CREATE TABLE outbox_state (
    is_only_row boolean PRIMARY KEY DEFAULT true CHECK (is_only_row),
    incarnation text NOT NULL,
    -- The outbox has a record of each attempt before this time.
    complete_until timestamptz NOT NULL,
    principal text,
    -- The highest log index of the rows that were deleted after their retention.
    deleted_index bigint NOT NULL DEFAULT 0
);
INSERT INTO outbox_state (incarnation, complete_until) VALUES (incarnation(), now());

CREATE TABLE events (
    id bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
    machine text NOT NULL,
    instance_id text NOT NULL,
    revision bigint NOT NULL,
    version numeric NOT NULL,
    outcome text NOT NULL,
    event text,
    from_state text,
    to_state text,
    actor text,
    data jsonb,
    context jsonb,
    occurred_at timestamptz NOT NULL,
    log_index bigint NOT NULL
);
CREATE INDEX ON events (machine, instance_id, log_index);

-- At most one row: how far the tables follow the feed.
CREATE TABLE mirror (
    is_only_row boolean PRIMARY KEY DEFAULT true CHECK (is_only_row),
    position text,
    -- The arguments of `--machine`.
    machines text[],
    loaded_at timestamptz,
    -- The log index up to which the last load has copied the histories.
    loaded_index bigint,
    -- Set by `quorate-postgres reload`.
    requested_load text CHECK (requested_load IN ('keep_history', 'discard_history'))
);

CREATE TABLE mirrored_machines (
    machine text PRIMARY KEY,
    -- NULL unless the connector has created the table.
    table_name text,
    -- Why the table is out of date, or NULL.
    error text
);

CREATE TABLE mirrored_fields (
    machine text REFERENCES mirrored_machines ON DELETE CASCADE,
    field text,
    type text,
    column_name text NOT NULL,
    PRIMARY KEY (machine, field, type)
);

-- The instances that a load has seen so far. It is empty whenever a transaction commits.
CREATE TABLE listed_ids (id text COLLATE "C" PRIMARY KEY);

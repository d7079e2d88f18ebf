package drivertest

import (
	"database/sql"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/token/sqlfence"
)

// These tests follow "Roles for end users" in docs/reference/guards.md.

// createRole creates a role that is dropped when the test ends.
func (f fixture) createRole(t *testing.T, suffix string) string {
	role := f.schema(t) + "_" + suffix
	admin := f
	admin.db = f.connect(t) // the test may change the role of its own connection
	admin.exec(t, `CREATE ROLE `+role)
	t.Cleanup(func() { admin.execScript(t, "DROP OWNED BY "+role+";\nDROP ROLE "+role) })
	return role
}

// createEndUser creates a role that may use the table document, but not the guard's tables.
func (f fixture) createEndUser(t *testing.T) string {
	role := f.createRole(t, "user")
	f.exec(t, `GRANT USAGE ON SCHEMA `+f.schema(t)+` TO `+role)
	f.exec(t, `GRANT SELECT, UPDATE ON document TO `+role)
	return role
}

func TestDo_FunctionEndsItsRole(t *testing.T) {
	onOneConnection(t, postgresAt(sql.LevelDefault), func(t *testing.T, f fixture, write writeFunc) {
		user := f.createEndUser(t)
		_, err := write(t.Context(), repeatedWrite, script(`SET LOCAL ROLE `+user, incrementWrites))
		require.ErrorContains(t, err, "permission denied")
		f.requireScriptAppliedOnce(t, write, `SET LOCAL ROLE `+user, incrementWrites, `SET LOCAL ROLE NONE`)

		_, err = write(t.Context(), document(5), script(`SET LOCAL ROLE `+user, `UPDATE palisade_fence SET token = 1`))
		require.ErrorContains(t, err, "permission denied", "the role must not be able to lower a fence")
	})
}

// The role has no access to the schema of the guard's tables.
func TestDo_FunctionEndsRoleThatHidesTables(t *testing.T) {
	onOneConnection(t, postgresAt(sql.LevelDefault), func(t *testing.T, f fixture, write writeFunc) {
		asUser := `SET LOCAL ROLE ` + f.createRole(t, "user")
		_, err := write(t.Context(), repeatedWrite, script(incrementWrites, asUser))
		require.ErrorIs(t, err, sqlfence.ErrWrongTables)
		f.requireAppliedOnce(t, write, asUser, `SET LOCAL ROLE NONE`)
	})
}

// The role has every privilege, as on Supabase, but row-level security hides the guard's rows.
func TestDoConcurrent_FunctionEndsRoleThatHidesRows(t *testing.T) {
	f := newFixture(t, postgresAt(sql.LevelDefault), sqlfence.Config{MaxAttempts: 3})
	user := f.createEndUser(t)
	f.exec(t, `GRANT ALL ON ALL TABLES IN SCHEMA `+f.schema(t)+` TO `+user)
	for _, table := range []string{"fence", "floor", "registration", "operation", "schema"} {
		f.exec(t, `ALTER TABLE palisade_`+table+` ENABLE ROW LEVEL SECURITY`)
	}
	write := f.guard.DoConcurrentWithReceipt
	_, err := write(t.Context(), document(5), script(`SET LOCAL ROLE `+user, incrementWrites))
	require.ErrorIs(t, err, sqlfence.ErrContended)
	f.requireScriptAppliedOnce(t, write, `SET LOCAL ROLE `+user, incrementWrites, `SET LOCAL ROLE NONE`)
}

// NONE selects the user that has logged in, and not the role of the session.
func TestDo_FunctionRestoresRoleOfSession(t *testing.T) {
	onOneConnection(t, postgresAt(sql.LevelDefault), func(t *testing.T, f fixture, write writeFunc) {
		schema := f.schema(t)
		user := f.createEndUser(t)
		service := f.createRole(t, "service")
		login := f.createRole(t, "login")
		f.exec(t, `GRANT USAGE ON SCHEMA `+schema+` TO `+service)
		f.exec(t, `GRANT ALL ON ALL TABLES IN SCHEMA `+schema+` TO `+service)
		f.exec(t, `ALTER ROLE `+login+` NOINHERIT`)
		f.exec(t, `GRANT `+service+`, `+user+` TO `+login)
		f.exec(t, `SET SESSION AUTHORIZATION `+login)
		f.exec(t, `SET ROLE `+service)

		_, err := write(t.Context(), repeatedWrite, script(`SET LOCAL ROLE `+user, incrementWrites, `SET LOCAL ROLE NONE`))
		require.ErrorIs(t, err, sqlfence.ErrWrongTables)
		f.requireScriptAppliedOnce(t, write, `SET LOCAL ROLE `+user, incrementWrites, `SET LOCAL ROLE `+service)
		require.Equal(t, service, f.queryString(t, `SELECT current_user`))
	})
}

// Before PostgreSQL 18, a deferred trigger runs with the role that is current at the commit.
func TestDo_FunctionRunsDeferredTriggersBeforeRoleEnds(t *testing.T) {
	onOneConnection(t, postgresAt(sql.LevelDefault), func(t *testing.T, f fixture, write writeFunc) {
		user := f.createEndUser(t)
		f.execScript(t, `CREATE TABLE audit (author TEXT);
GRANT INSERT ON audit TO `+user+`;
CREATE FUNCTION audit() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN INSERT INTO audit VALUES (current_user); RETURN NULL; END';
CREATE CONSTRAINT TRIGGER audit AFTER UPDATE ON document INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION audit()`)
		author := func(statements ...string) string {
			_, err := write(t.Context(), document(5), script(statements...))
			require.NoError(t, err)
			return f.queryString(t, `DELETE FROM audit RETURNING author`)
		}
		asUser := `SET LOCAL ROLE ` + user
		require.Equal(t, user, author(asUser, incrementWrites, `SET CONSTRAINTS ALL IMMEDIATE`, `SET LOCAL ROLE NONE`))
		const postgres18 = 180000
		want := user
		if f.queryInt(t, `SELECT current_setting('server_version_num')::int`) < postgres18 {
			want = f.queryString(t, `SELECT session_user`)
		}
		require.Equal(t, want, author(asUser, incrementWrites, `SET LOCAL ROLE NONE`))
	})
}

package sqlfence

import (
	"fmt"
	"regexp"
	"strings"
)

// queries holds the statements that differ only in syntax between dialects.
type queries struct {
	schema         string
	exists         string // checks for the palisade_schema table
	lockMigrations string // optional
	findColumn     string // returns no row if palisade_operation lacks the column with the given name
	hashType       string // the type of a column that holds a SHA-256 hash

	loadFence  string
	resetFence string

	loadReceipt   string
	createReceipt string // precedes lockReceipt, unless it is empty
	lockReceipt   string
	saveReceipt   string

	listReceipts   string
	deleteReceipts string
	receiptKeyArgs func(receiptKey) []any // the arguments of syntax.fromReceipt and syntax.toReceipt

	findRegistered     string
	insertRegistration string
	setRegistered      string
	lockRegistration   string
	unregister         []string
	tryLockFence       string
	refreshFence       string

	listFences      string
	tryLockFloor    string
	tryLockPrunable string
	setFloor        string
	deleteFences    string
	deletedFences   int // the number of resources that deleteFences takes
}

// syntax holds the parts in which the statements of newQueries differ.
type syntax struct {
	numbered   bool   // whether the placeholders are $1, $2 and so on, instead of ?
	now        string // the present time
	ago        string // the time ? milliseconds ago
	skipLocked string // locks the selected rows, and omits those that are locked

	// fromReceipt and toReceipt are inclusive bounds on the primary key of palisade_operation, in a
	// form for which the database uses that index.
	fromReceipt string
	toReceipt   string
}

// These are the values of syntax.fromReceipt and syntax.toReceipt in standard SQL.
const (
	standardFromReceipt = `(resource, operation) >= (?, ?)`
	standardToReceipt   = `(resource, operation) <= (?, ?)`
)

// oldReceipts returns a condition for the receipts between two keys that are older than an age.
// Tables from before version 0.3.0 have an index on at, which has the old receipts of all keys.
// With coalesce, the database cannot use it.
func (s syntax) oldReceipts() string {
	return s.fromReceipt + ` AND ` + s.toReceipt + ` AND coalesce(at < ` + s.ago + `, false)`
}

// lockOldReceipts returns a query that locks a given number of oldReceipts, and selects columns.
// Without the order and the limit, PostgreSQL may scan the table, or all receipts of a resource.
func (s syntax) lockOldReceipts(columns string) string {
	return `SELECT ` + columns + ` FROM palisade_operation WHERE ` + s.oldReceipts() + `
ORDER BY resource, operation LIMIT ?` + s.skipLocked
}

var placeholder = regexp.MustCompile(`\?`)

// bind converts the placeholders of a statement.
func (s syntax) bind(statement string) string {
	if !s.numbered {
		return statement
	}
	n := 0
	return placeholder.ReplaceAllStringFunc(statement, func(string) string {
		n++
		return fmt.Sprintf("$%d", n)
	})
}

var inBatch = `resource IN (?` + strings.Repeat(`, ?`, pruneBatchFences-1) + `)`

// receiptColumns are the columns that queryReceipt scans. The first says whether the write has
// completed. It tests the token too, because MariaDB stores an empty value as NULL in the mode
// EMPTY_STRING_IS_NULL.
const receiptColumns = `(token IS NOT NULL OR value IS NOT NULL), token, value, lock_digest, fingerprint`

// newQueries returns the statements that most dialects share. Each dialect sets the others.
func newQueries(s syntax) *queries {
	// The time of a registered fence can be refreshInterval behind its last use, so it has an age
	// of its own.
	prunable := `token BETWEEN 1 AND ? AND at < CASE WHEN registered = 0 THEN ` + s.ago + ` ELSE ` + s.ago + ` END`
	return &queries{
		// One statement, so that a prune cannot come between the fence and the floor. With max, it
		// returns a row even if there is no fence.
		loadFence: s.bind(`SELECT max(token), max(registered), (SELECT token FROM palisade_floor WHERE bucket = ?)
FROM palisade_fence WHERE resource = ?`),
		resetFence: s.bind(`UPDATE palisade_fence SET token = ? WHERE resource = ?`),

		loadReceipt: s.bind(`SELECT ` + receiptColumns + ` FROM palisade_operation
WHERE resource = ? AND operation = ?`),
		lockReceipt: s.bind(`INSERT INTO palisade_operation (resource, operation, at) VALUES (?, ?, ` + s.now + `)
ON CONFLICT (resource, operation) DO UPDATE SET token = palisade_operation.token
RETURNING ` + receiptColumns),
		// The row exists, but an UPDATE would take a predicate lock; see postgresRaise.
		saveReceipt: s.bind(`INSERT INTO palisade_operation (token, value, lock_digest, fingerprint, resource, operation, at)
VALUES (?, ?, ?, ?, ?, ?, ` + s.now + `)
ON CONFLICT (resource, operation) DO UPDATE SET token = excluded.token, value = excluded.value,
lock_digest = excluded.lock_digest, fingerprint = excluded.fingerprint, at = excluded.at`),

		listReceipts: s.bind(`SELECT resource, operation, at < ` + s.ago + ` FROM palisade_operation
WHERE ` + s.fromReceipt + ` ORDER BY resource, operation LIMIT ?`),
		receiptKeyArgs: func(k receiptKey) []any { return []any{k.resource, k.operation} },

		findRegistered: s.bind(`SELECT at < ` + s.ago + ` FROM palisade_fence
WHERE resource = ? AND token = ? AND registered = token`),
		insertRegistration: s.bind(`INSERT INTO palisade_registration (token, resource) VALUES (?, ?)`),
		setRegistered:      s.bind(`UPDATE palisade_fence SET registered = ? WHERE resource = ?`),
		unregister: []string{
			s.bind(`DELETE FROM palisade_registration WHERE resource = ?`),
			s.bind(`UPDATE palisade_fence SET registered = 0 WHERE resource = ?`),
		},
		tryLockFence: s.bind(`SELECT 1 FROM palisade_fence WHERE resource = ?` + s.skipLocked),
		refreshFence: s.bind(`UPDATE palisade_fence SET at = ` + s.now + ` WHERE resource = ?`),

		listFences:   s.bind(`SELECT resource, ` + prunable + ` FROM palisade_fence WHERE resource >= ? ORDER BY resource LIMIT ?`),
		tryLockFloor: s.bind(`SELECT token FROM palisade_floor WHERE bucket = ?` + s.skipLocked),
		tryLockPrunable: s.bind(`SELECT resource, token, registered FROM palisade_fence
WHERE ` + prunable + ` AND ` + inBatch + s.skipLocked),
		setFloor:      s.bind(`UPDATE palisade_floor SET token = ?, revision = revision + 1 WHERE bucket = ?`),
		deleteFences:  s.bind(`DELETE FROM palisade_fence WHERE ` + inBatch),
		deletedFences: pruneBatchFences,
	}
}

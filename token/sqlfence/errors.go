package sqlfence

import (
	"database/sql"
	"errors"
	"fmt"
	"reflect"
	"regexp"

	"github.com/palisade-go/palisade/internal/guard"
	"github.com/palisade-go/palisade/token"
)

var (
	// ErrContended reports that every attempt conflicted with another transaction.
	// Nothing was written, and the call may be retried.
	ErrContended = guard.NewNotApplied("sqlfence: contended")
	// ErrCorrupt reports an invalid token or a missing floor in the guard's tables. Nothing was
	// written.
	ErrCorrupt = guard.NewNotApplied("sqlfence: corrupt row")
	// ErrTxDone reports that the write function ended the guard's transaction, or ignored an error
	// that ended it. The guard did not record a receipt, but anything the function committed
	// remains. From [Fence], it reports that the transaction had ended before the call.
	ErrTxDone = errors.New("sqlfence: transaction ended early")
	// ErrNotWritten is returned by [RequireRowsAffected] and [UpdateMySQL] if the statement wrote
	// no row. The database does not say why. The token may be stale, the row may be missing, or
	// another condition may be false, such as one that allows each lease only one write.
	ErrNotWritten = guard.NewNotApplied("sqlfence: no row written")
	// ErrWrongTables reports that a connection does not find the copy of Palisade's tables that its
	// [Guard] uses. Nothing was written. The error names the schema or database of that copy.
	//
	// A Guard remembers that name for as long as it exists. If the database gets another name, as
	// it can behind an alias of PgBouncer, every write fails until the program restarts or creates
	// a new Guard.
	ErrWrongTables = guard.NewNotApplied("sqlfence: wrong tables, so nothing was written")
	// ErrUnsupportedServer reports a server on which the fence does not hold; see [MySQL]. Nothing
	// was written.
	ErrUnsupportedServer = guard.NewNotApplied("sqlfence: unsupported server")
	// ErrSchema reports that the tables are newer than [SchemaVersion], or that they lack a column.
	// In the second case, the error has the statements that add the columns.
	ErrSchema = guard.NewNotApplied("sqlfence: unsupported schema")
)

// decodeToken decodes a stored token. Its error does not wrap token.ErrInvalid, which would blame
// the caller's arguments.
func decodeToken(source, resource string, column any) (token.Token, error) {
	var t token.Token
	if err := t.Scan(column); err != nil {
		return 0, fmt.Errorf("%w: %s of resource %q: %v", ErrCorrupt, source, resource, err)
	}
	if t.IsZero() {
		return 0, fmt.Errorf("%w: %s of resource %q: zero token", ErrCorrupt, source, resource)
	}
	return t, nil
}

// missingTable matches the messages of SQLite, MySQL and PostgreSQL. It checks the name, because an
// error code would also match the application's tables.
var missingTable = regexp.MustCompile(
	`no such table: palisade_|palisade_\w+' doesn't exist|relation "palisade_\w+" does not exist`)

// withMigrateHint adds the remedy to an error about a missing sqlfence table.
func withMigrateHint(err error) error {
	if err == nil || !missingTable.MatchString(err.Error()) {
		return err
	}
	return fmt.Errorf("%w; call sqlfence.Migrate to create the tables", err)
}

// wrapTxDone adds ErrTxDone to an error that wraps sql.ErrTxDone.
func wrapTxDone(err error) error {
	if errors.Is(err, sql.ErrTxDone) {
		return fmt.Errorf("%w: %w", ErrTxDone, err)
	}
	return err
}

// driverCode returns the integer field named code of the first error in err's tree
// that also has a field named marker, or zero. It uses reflection because some
// drivers expose codes only as fields, and this module imports no driver.
func driverCode(err error, code, marker string) int {
	if v := reflect.Indirect(reflect.ValueOf(err)); v.Kind() == reflect.Struct {
		field, hasCode := v.Type().FieldByName(code)
		_, hasMarker := v.Type().FieldByName(marker)
		if hasCode && hasMarker && len(field.Index) == 1 {
			n := v.Field(field.Index[0])
			switch {
			case n.CanInt():
				return int(n.Int())
			case n.CanUint():
				return int(n.Uint())
			}
		}
	}
	switch err := err.(type) {
	case interface{ Unwrap() error }:
		return driverCode(err.Unwrap(), code, marker)
	case interface{ Unwrap() []error }:
		for _, err := range err.Unwrap() {
			if n := driverCode(err, code, marker); n != 0 {
				return n
			}
		}
	}
	return 0
}

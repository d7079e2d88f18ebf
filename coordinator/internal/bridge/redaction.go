package bridge

import "log/slog"

// A RedactingObserver is an observer that has a logs.Options.NormalizeKey. The Coordinator applies
// that setting to its own log records too.
type RedactingObserver interface {
	// Redaction returns nil if NormalizeKey is not set.
	Redaction() *Redaction
}

// A Redaction hides keys. A nil *Redaction hides nothing. Its methods call the application's code,
// so they may block.
type Redaction struct {
	NormalizeKey func(string) string
	ErrorText    func(error) string // returns the parts of the error that cannot contain a key
}

// Record returns what may be shown of record. If that has the attribute "key", Record normalizes
// the key and redacts the record's errors, which may quote any key. Other records stay unchanged.
//
// So code that logs about a key must pass the whole key as "key", in the logging call itself, and
// must not convert an error to a string if it may quote a key.
func (r *Redaction) Record(record slog.Record) slog.Record {
	if r == nil || !hasKey(record) {
		return record
	}
	redacted := slog.NewRecord(record.Time, record.Level, record.Message, record.PC)
	for attr := range record.Attrs {
		if isKey(attr) {
			attr.Value = slog.StringValue(r.NormalizeKey(attr.Value.String()))
		} else if err, ok := attr.Value.Any().(error); ok {
			attr.Value = slog.StringValue(r.ErrorText(err))
		}
		redacted.AddAttrs(attr)
	}
	return redacted
}

const keyAttr = "key"

// PartitionKeyAttr is treated like the attribute "key". It has the lock key of a partition, in a
// record whose "key" is that of a routed call.
const PartitionKeyAttr = "partition_key"

func isKey(attr slog.Attr) bool { return attr.Key == keyAttr || attr.Key == PartitionKeyAttr }

func hasKey(record slog.Record) bool {
	for attr := range record.Attrs {
		if isKey(attr) {
			return true
		}
	}
	return false
}

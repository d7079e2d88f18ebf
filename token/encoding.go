package token

import (
	"database/sql/driver"
	"encoding/binary"
	"fmt"
	"strconv"
)

// maxTextBytes is the decimal length of the highest token.
const maxTextBytes = 16

// String returns t in decimal, even if t is invalid.
func (t Token) String() string { return strconv.FormatUint(uint64(t), 10) }

// Parse parses a decimal token, such as one from an HTTP header. It returns
// [ErrInvalid] for "0", for invalid tokens, and for signs, spaces, underscores
// and leading zeros.
func Parse(s string) (Token, error) {
	t, err := parseOrZero(s)
	if err != nil {
		return 0, err
	}
	if err := t.check(); err != nil {
		return 0, err
	}
	return t, nil
}

// MarshalText encodes t in decimal. It returns [ErrInvalid] if t is neither valid
// nor zero.
func (t Token) MarshalText() ([]byte, error) {
	if err := t.checkOrZero(); err != nil {
		return nil, err
	}
	return strconv.AppendUint(nil, uint64(t), 10), nil
}

// UnmarshalText is like [Parse] but also accepts "0".
func (t *Token) UnmarshalText(text []byte) error {
	decoded, err := parseOrZero(string(text))
	if err != nil {
		return err
	}
	*t = decoded
	return nil
}

// parseOrZero parses a valid or zero token. It checks the length first to bound
// the work done on untrusted input.
func parseOrZero(s string) (Token, error) {
	switch {
	case s == "":
		return 0, fmt.Errorf("%w: empty text", ErrInvalid)
	case len(s) > maxTextBytes:
		return 0, fmt.Errorf("%w: text %s is longer than %d digits", ErrInvalid, clip(s), maxTextBytes)
	}
	var value uint64 // 16 digits stay below 2^64
	for i := range len(s) {
		if s[i] < '0' || s[i] > '9' {
			return 0, fmt.Errorf("%w: text %s contains a non-digit", ErrInvalid, clip(s))
		}
		value = value*10 + uint64(s[i]-'0')
	}
	if s[0] == '0' && len(s) > 1 {
		return 0, fmt.Errorf("%w: text %s has a leading zero", ErrInvalid, clip(s))
	}
	t := Token(value)
	if err := t.checkOrZero(); err != nil {
		return 0, err
	}
	return t, nil
}

// MarshalJSON encodes t as a decimal string, because some tools print a long number
// with an exponent and fewer digits. It returns [ErrInvalid] if t is neither
// valid nor zero.
func (t Token) MarshalJSON() ([]byte, error) {
	text, err := t.MarshalText()
	if err != nil {
		return nil, err
	}
	quoted := make([]byte, 0, len(text)+2)
	quoted = append(quoted, '"')
	quoted = append(quoted, text...)
	return append(quoted, '"'), nil
}

// UnmarshalJSON decodes a valid or zero token from a decimal string or integer.
// It returns [ErrInvalid] for null, escapes, fractions and exponents; a number
// that passed through floating point may have been rounded. Use *Token for a
// nullable field.
func (t *Token) UnmarshalJSON(data []byte) error {
	digits := string(data)
	if n := len(data); n >= 2 && data[0] == '"' && data[n-1] == '"' {
		digits = string(data[1 : n-1])
	}
	decoded, err := parseOrZero(digits)
	if err != nil {
		return fmt.Errorf("%w: JSON value must be an exact decimal number or string", err)
	}
	*t = decoded
	return nil
}

// BinaryBytes is the length of the binary encoding.
const BinaryBytes = 8

// AppendBinary appends t to b as eight big-endian bytes, which sort in token
// order. If t is neither valid nor zero, it returns b and [ErrInvalid].
func (t Token) AppendBinary(b []byte) ([]byte, error) {
	if err := t.checkOrZero(); err != nil {
		return b, err
	}
	return binary.BigEndian.AppendUint64(b, uint64(t)), nil
}

// MarshalBinary returns the encoding described at [Token.AppendBinary].
func (t Token) MarshalBinary() ([]byte, error) {
	if err := t.checkOrZero(); err != nil {
		return nil, err
	}
	return binary.BigEndian.AppendUint64(make([]byte, 0, BinaryBytes), uint64(t)), nil
}

// UnmarshalBinary decodes a valid or zero token from exactly [BinaryBytes] bytes.
// Other input returns [ErrInvalid].
func (t *Token) UnmarshalBinary(data []byte) error {
	if len(data) != BinaryBytes {
		return fmt.Errorf("%w: binary encoding has %d bytes, want %d", ErrInvalid, len(data), BinaryBytes)
	}
	decoded := Token(binary.BigEndian.Uint64(data))
	if err := decoded.checkOrZero(); err != nil {
		return err
	}
	*t = decoded
	return nil
}

// Value implements [driver.Valuer] by returning t as an int64. It returns
// [ErrInvalid] if t is neither valid nor zero.
func (t Token) Value() (driver.Value, error) {
	if err := t.checkOrZero(); err != nil {
		return nil, err
	}
	return int64(t), nil
}

// Scan implements [database/sql.Scanner]. It decodes a valid or zero token from
// an int64, a uint64, or decimal text in a string or []byte. Anything else,
// including NULL, returns [ErrInvalid]. Use sql.Null[token.Token] for a nullable
// column.
func (t *Token) Scan(src any) error {
	var decoded Token
	var err error
	switch v := src.(type) {
	case nil:
		return fmt.Errorf("%w: SQL value is NULL", ErrInvalid)
	case int64:
		if v < 0 {
			return fmt.Errorf("%w: SQL value %d is negative", ErrInvalid, v)
		}
		decoded = Token(v)
		err = decoded.checkOrZero()
	case uint64:
		decoded = Token(v)
		err = decoded.checkOrZero()
	case string:
		decoded, err = parseOrZero(v)
	case []byte:
		decoded, err = parseOrZero(string(v))
	case float32, float64:
		return fmt.Errorf("%w: SQL value %v is a float and may have been rounded", ErrInvalid, v)
	default:
		return fmt.Errorf("%w: unsupported SQL type %T", ErrInvalid, src)
	}
	if err != nil {
		return err
	}
	*t = decoded
	return nil
}

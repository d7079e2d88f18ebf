package token_test

import (
	"bufio"
	"bytes"
	"database/sql"
	"database/sql/driver"
	"encoding"
	"encoding/binary"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"math"
	"os"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/token"
)

var (
	_ encoding.TextMarshaler     = token.Token(0)
	_ encoding.TextUnmarshaler   = (*token.Token)(nil)
	_ encoding.BinaryMarshaler   = token.Token(0)
	_ encoding.BinaryUnmarshaler = (*token.Token)(nil)
	_ json.Marshaler             = token.Token(0)
	_ json.Unmarshaler           = (*token.Token)(nil)
	_ driver.Valuer              = token.Token(0)
	_ sql.Scanner                = (*token.Token)(nil)
)

func TestMarshal_RejectsInvalidTokens(t *testing.T) {
	for name, bad := range invalidTokens {
		t.Run(name, func(t *testing.T) {
			_, err := bad.MarshalText()
			require.ErrorIs(t, err, token.ErrInvalid)
			_, err = bad.MarshalJSON()
			require.ErrorIs(t, err, token.ErrInvalid)
			_, err = bad.MarshalBinary()
			require.ErrorIs(t, err, token.ErrInvalid)
			before := []byte("before")
			after, err := bad.AppendBinary(before)
			require.ErrorIs(t, err, token.ErrInvalid)
			require.Equal(t, before, after)
			_, err = bad.Value()
			require.ErrorIs(t, err, token.ErrInvalid)
			require.Equal(t, fmt.Sprint(uint64(bad)), bad.String())
		})
	}
}

// vector is one line of testdata/golden/tokens.txt.
type vector struct {
	text, json string
	binary     []byte
	bigint     int64
}

func goldenVectors(t testing.TB) []vector {
	t.Helper()
	file, err := os.Open("testdata/golden/tokens.txt")
	require.NoError(t, err)
	defer file.Close()
	var vectors []vector
	lines := bufio.NewScanner(file)
	for lines.Scan() {
		line := strings.TrimSpace(lines.Text())
		if line == "" || line[0] == '#' {
			continue
		}
		columns := strings.Fields(line)
		require.Len(t, columns, 4, line)
		var v vector
		v.text, v.json = columns[0], columns[1]
		v.binary, err = hex.DecodeString(columns[2])
		require.NoError(t, err)
		v.bigint, err = strconv.ParseInt(columns[3], 10, 64)
		require.NoError(t, err)
		vectors = append(vectors, v)
	}
	require.NoError(t, lines.Err())
	require.GreaterOrEqual(t, len(vectors), 9)
	return vectors
}

func TestEncoding_Golden(t *testing.T) {
	for _, v := range goldenVectors(t) {
		t.Run(v.text, func(t *testing.T) {
			want := token.Token(v.bigint)
			require.Equal(t, v.text, want.String())
			text, err := want.MarshalText()
			require.NoError(t, err)
			require.Equal(t, v.text, string(text))
			encoded, err := json.Marshal(want)
			require.NoError(t, err)
			require.Equal(t, v.json, string(encoded))
			binary, err := want.MarshalBinary()
			require.NoError(t, err)
			require.Equal(t, v.binary, binary)
			value, err := want.Value()
			require.NoError(t, err)
			require.Equal(t, v.bigint, value)

			read := func(form string, f func(dst *token.Token) error) {
				dst := token.Token(77)
				require.NoError(t, f(&dst), form)
				require.Equal(t, want, dst, form)
			}
			read("text", func(dst *token.Token) error { return dst.UnmarshalText([]byte(v.text)) })
			read("JSON string", func(dst *token.Token) error { return json.Unmarshal([]byte(v.json), dst) })
			read("JSON number", func(dst *token.Token) error { return json.Unmarshal([]byte(v.text), dst) })
			read("binary", func(dst *token.Token) error { return dst.UnmarshalBinary(v.binary) })
			read("int64", func(dst *token.Token) error { return dst.Scan(v.bigint) })
			read("uint64", func(dst *token.Token) error { return dst.Scan(uint64(v.bigint)) })
			read("string", func(dst *token.Token) error { return dst.Scan(v.text) })
			read("[]byte", func(dst *token.Token) error { return dst.Scan([]byte(v.text)) })
		})
	}
}

// invalidTexts pairs malformed input with part of the expected error.
var invalidTexts = []struct{ text, wantErr string }{
	{"", "empty"},
	{"+1", "non-digit"},
	{"-1", "non-digit"},
	{"-0", "non-digit"},
	{" 1", "non-digit"},
	{"1 ", "non-digit"},
	{"1\n", "non-digit"},
	{"1\x00", "non-digit"},
	{"1_000", "non-digit"},
	{"1,000", "non-digit"},
	{"0x10", "non-digit"},
	{"1.0", "non-digit"},
	{"1e3", "non-digit"},
	{"1E3", "non-digit"},
	{"NaN", "non-digit"},
	{"null", "non-digit"},
	{"１", "non-digit"}, // a full-width one
	{"٣", "non-digit"}, // an Arabic-Indic three
	{"/", "non-digit"}, // the ASCII neighbors of 0 and 9
	{":", "non-digit"},
	{"01", "leading zero"},
	{"00", "leading zero"},
	{"0000000000000001", "leading zero"},
	{"00000000000000001", "longer than 16 digits"},
	{"9007199254740992", "53 bits"}, // 2^53
	{"9999999999999999", "53 bits"},
	{"18446744073709551615", "longer than 16 digits"}, // 2^64-1
	{"18446744073709551617", "longer than 16 digits"}, // 1 if it wrapped
	{strings.Repeat("1", 1<<20), "longer than 16 digits"},
}

func TestUnmarshal_RejectsInvalidText(t *testing.T) {
	for _, invalid := range invalidTexts {
		t.Run(fmt.Sprintf("%.24q", invalid.text), func(t *testing.T) {
			parsed, err := token.Parse(invalid.text)
			require.ErrorIs(t, err, token.ErrInvalid)
			require.ErrorContains(t, err, invalid.wantErr)
			require.Less(t, len(err.Error()), 400, "input must be truncated")
			require.Zero(t, parsed)

			for form, read := range map[string]func(*token.Token) error{
				"text":        func(dst *token.Token) error { return dst.UnmarshalText([]byte(invalid.text)) },
				"JSON string": func(dst *token.Token) error { return dst.UnmarshalJSON([]byte(`"` + invalid.text + `"`)) },
				"JSON number": func(dst *token.Token) error { return dst.UnmarshalJSON([]byte(invalid.text)) },
				"string":      func(dst *token.Token) error { return dst.Scan(invalid.text) },
				"[]byte":      func(dst *token.Token) error { return dst.Scan([]byte(invalid.text)) },
			} {
				dst := token.Token(77)
				err := read(&dst)
				require.ErrorIs(t, err, token.ErrInvalid, form)
				require.ErrorContains(t, err, invalid.wantErr, form)
				require.Equal(t, token.Token(77), dst, "%s: unchanged on error", form)
			}
		})
	}
}

func TestParse_Golden(t *testing.T) {
	for _, v := range goldenVectors(t)[1:] { // skip the zero token
		parsed, err := token.Parse(v.text)
		require.NoError(t, err)
		require.Equal(t, token.Token(v.bigint), parsed)
	}
}

func TestJSON(t *testing.T) {
	t.Run("rejects floats", func(t *testing.T) {
		for _, data := range []string{"1.0", "1e3", "1E0", "-1", "0.0", "9.007199254740993e15", `"1.0"`, `"1e3"`} {
			dst := token.Token(77)
			err := json.Unmarshal([]byte(data), &dst)
			require.ErrorIs(t, err, token.ErrInvalid, data)
			require.ErrorContains(t, err, "exact decimal number", data)
			require.Equal(t, token.Token(77), dst, data)
		}
	})
	t.Run("rejects other values", func(t *testing.T) {
		for _, data := range []string{"null", "true", `""`, `"`, "", "[1]", `{"a":1}`, `"\u0031"`, `" 1"`, `"1`, `1"`} {
			dst := token.Token(77)
			require.ErrorIs(t, dst.UnmarshalJSON([]byte(data)), token.ErrInvalid, data)
			require.Equal(t, token.Token(77), dst, data)
		}
	})
	t.Run("null pointer", func(t *testing.T) {
		record := struct{ Fence *token.Token }{}
		require.NoError(t, json.Unmarshal([]byte(`{"Fence":null}`), &record))
		require.Nil(t, record.Fence)
	})
	t.Run("field and map key", func(t *testing.T) {
		type record struct {
			Fence  token.Token
			ByName map[token.Token]string
		}
		want := record{Fence: 7, ByName: map[token.Token]string{8: "a", 0: "none"}}
		data, err := json.Marshal(want)
		require.NoError(t, err)
		require.JSONEq(t, `{"Fence":"7","ByName":{"0":"none","8":"a"}}`, string(data))
		var got record
		require.NoError(t, json.Unmarshal(data, &got))
		require.Equal(t, want, got)
	})
}

func TestBinary(t *testing.T) {
	t.Run("wrong length", func(t *testing.T) {
		for length := range 20 {
			if length == token.BinaryBytes {
				continue
			}
			dst := token.Token(77)
			err := dst.UnmarshalBinary(bytes.Repeat([]byte{1}, length))
			require.ErrorIs(t, err, token.ErrInvalid)
			require.ErrorContains(t, err, fmt.Sprintf("has %d bytes, want 8", length))
			require.Equal(t, token.Token(77), dst)
		}
		require.ErrorIs(t, new(token.Token).UnmarshalBinary(nil), token.ErrInvalid)
	})
	t.Run("invalid token", func(t *testing.T) {
		for name, bad := range invalidTokens {
			dst := token.Token(77)
			err := dst.UnmarshalBinary(binary.BigEndian.AppendUint64(nil, uint64(bad)))
			require.ErrorIs(t, err, token.ErrInvalid, name)
			require.Equal(t, token.Token(77), dst, name)
		}
	})
	t.Run("append", func(t *testing.T) {
		after, err := token.Token(258).AppendBinary([]byte("key/"))
		require.NoError(t, err)
		require.Equal(t, "key/\x00\x00\x00\x00\x00\x00\x01\x02", string(after))
	})
}

func TestScan(t *testing.T) {
	invalid := map[string]struct {
		source  any
		wantErr string
	}{
		"NULL":                       {nil, "NULL"},
		"minus one":                  {int64(-1), "-1 is negative"},
		"min int64":                  {int64(math.MinInt64), "negative"},
		"a float64":                  {float64(7), "is a float"},
		"a float32":                  {float32(7), "is a float"},
		"NaN":                        {math.NaN(), "is a float"},
		"bit 63":                     {uint64(1 << 63), "53 bits"},
		"int64 above Max":            {int64(1 << 53), "53 bits"},
		"uint64 above Max":           {uint64(1 << 53), "53 bits"},
		"a bool":                     {true, "type bool"},
		"a time":                     {time.Unix(1, 0), "type time.Time"},
		"an int":                     {7, "type int"},
		"nil bytes":                  {[]byte(nil), "empty"},
		"the binary form of a token": {[]byte{0, 0, 0, 0, 0, 0, 0, 7}, "non-digit"},
	}
	for name, source := range invalid {
		t.Run(name, func(t *testing.T) {
			dst := token.Token(77)
			err := dst.Scan(source.source)
			require.ErrorIs(t, err, token.ErrInvalid)
			require.ErrorContains(t, err, source.wantErr)
			require.Equal(t, token.Token(77), dst)
		})
	}
	t.Run("nullable column", func(t *testing.T) {
		var column sql.Null[token.Token]
		require.NoError(t, column.Scan(nil))
		require.False(t, column.Valid)
		require.NoError(t, column.Scan(int64(7)))
		require.Equal(t, sql.Null[token.Token]{V: 7, Valid: true}, column)
	})
}

// The fuzz tests check that any input a decoder accepts is a valid or zero token
// that encodes to the same bytes.

func FuzzParse(f *testing.F) {
	for _, v := range goldenVectors(f) {
		f.Add(v.text)
	}
	for _, invalid := range invalidTexts {
		f.Add(invalid.text[:min(len(invalid.text), 64)])
	}
	f.Fuzz(func(t *testing.T, text string) {
		parsed, err := token.Parse(text)
		if err == nil {
			require.True(t, parsed.Valid())
			require.Equal(t, text, parsed.String())
		} else {
			require.ErrorIs(t, err, token.ErrInvalid)
			require.Zero(t, parsed)
		}

		var decoded token.Token
		readErr := decoded.UnmarshalText([]byte(text))
		if text == "0" {
			require.NoError(t, readErr)
			require.Error(t, err)
			return
		}
		require.Equal(t, err == nil, readErr == nil)
		require.Equal(t, parsed, decoded)
	})
}

func FuzzJSON(f *testing.F) {
	for _, v := range goldenVectors(f) {
		f.Add([]byte(v.json))
		f.Add([]byte(v.text))
	}
	for _, invalid := range invalidTexts {
		f.Add([]byte(`"` + invalid.text[:min(len(invalid.text), 64)] + `"`))
	}
	f.Fuzz(func(t *testing.T, data []byte) {
		decoded := token.Token(77)
		if err := decoded.UnmarshalJSON(data); err != nil {
			require.ErrorIs(t, err, token.ErrInvalid)
			require.Equal(t, token.Token(77), decoded)
			return
		}
		require.True(t, decoded.IsZero() || decoded.Valid())
		require.True(t, json.Valid(data))
		written, err := json.Marshal(decoded)
		require.NoError(t, err)
		require.True(t, string(data) == string(written) || string(data) == decoded.String())
	})
}

func FuzzBinary(f *testing.F) {
	for _, v := range goldenVectors(f) {
		f.Add(v.binary)
		f.Add(v.binary[1:])
		f.Add(append(v.binary[:8:8], 0))
	}
	f.Fuzz(func(t *testing.T, data []byte) {
		decoded := token.Token(77)
		if err := decoded.UnmarshalBinary(data); err != nil {
			require.ErrorIs(t, err, token.ErrInvalid)
			require.Equal(t, token.Token(77), decoded)
			return
		}
		require.True(t, decoded.IsZero() || decoded.Valid())
		written, err := decoded.MarshalBinary()
		require.NoError(t, err)
		require.Equal(t, data, written)
	})
}

func FuzzRoundTrip(f *testing.F) {
	for _, v := range goldenVectors(f) {
		f.Add(uint64(v.bigint))
	}
	for _, bad := range invalidTokens {
		f.Add(uint64(bad))
	}
	f.Fuzz(func(t *testing.T, value uint64) {
		given := token.Token(value)
		require.Equal(t, value > 0 && value < 1<<53, given.Valid())
		if !given.Valid() {
			return
		}
		text, err := given.MarshalText()
		require.NoError(t, err)
		parsed, err := token.Parse(string(text))
		require.NoError(t, err)
		require.Equal(t, given, parsed)

		var viaJSON, viaBinary, viaSQL token.Token
		data, err := json.Marshal(given)
		require.NoError(t, err)
		require.NoError(t, json.Unmarshal(data, &viaJSON))
		require.Equal(t, given, viaJSON)
		binary, err := given.MarshalBinary()
		require.NoError(t, err)
		require.NoError(t, viaBinary.UnmarshalBinary(binary))
		require.Equal(t, given, viaBinary)
		column, err := given.Value()
		require.NoError(t, err)
		require.NoError(t, viaSQL.Scan(column))
		require.Equal(t, given, viaSQL)
	})
}

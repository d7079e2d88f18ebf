package policy

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"time"
	"unicode/utf8"

	"github.com/palisade-go/palisade/internal/textfile"
)

// errNoDefault refuses a file that does not cover every tenant. A tenant whose name is misspelled
// in such a file could use every key.
var errNoDefault = errors.New(`"tenants" has no policy for the tenants that it does not name: ` +
	`add "*": {"lock": [""]} to let them use every key, or "*": {"deny": true} to refuse them`)

// Parse reads a policy file, whose format member.Config.PolicyFile describes. minTTL is the
// shortest TTL that a request can have. An error begins with the number of the line.
//
// Parse rejects unknown fields, repeated names and null. json.Unmarshal accepts all three, so an
// operator who denied a tenant at the top of the file would not notice that its old entry further
// down still applies.
func Parse(data []byte, minTTL time.Duration) (Rules, error) {
	data = textfile.Decode(data)
	atOffset := func(offset int64, err error) error {
		return fmt.Errorf("line %d: %w", 1+bytes.Count(data[:offset], []byte("\n")), err)
	}
	// Package json would replace each invalid byte, and so change a prefix.
	if i := bytes.IndexFunc(data, func(r rune) bool { return r == 0 || r == utf8.RuneError }); i >= 0 {
		return Rules{}, atOffset(int64(i), errors.New("unknown text encoding: save the file as UTF-8"))
	}
	if syntax, ok := errors.AsType[*json.SyntaxError](json.Unmarshal(data, new(json.RawMessage))); ok {
		return Rules{}, atOffset(syntax.Offset, syntax)
	}
	d := decoder{json.NewDecoder(bytes.NewReader(data))}
	var rules Rules
	err := d.object(func(field string) error {
		if field != "tenants" {
			return errors.New(`unknown field: the only one is "tenants"`)
		}
		rules.Policies = map[string]*Policy{}
		return d.object(func(name string) (err error) {
			rules.Policies[name], err = d.policy(name, minTTL)
			return err
		})
	})
	if err == nil && rules.Policies[DefaultName] == nil {
		err = errNoDefault
	}
	if err != nil {
		return Rules{}, atOffset(d.InputOffset(), err)
	}
	return rules, nil
}

// decoder reads JSON whose syntax is valid.
type decoder struct{ *json.Decoder }

func (d decoder) policy(name string, minTTL time.Duration) (*Policy, error) {
	p := &Policy{Name: name}
	err := d.object(func(field string) error {
		switch field {
		case "deny":
			return decodeValue(d, &p.Deny, "true or false")
		case "lock":
			return d.prefixes(&p.Lock)
		case "read":
			return d.prefixes(&p.Read)
		case "max_ttl":
			return d.duration(&p.MaxTTL)
		case "max_min_hold":
			return d.duration(&p.MaxMinHold)
		case "max_waiters":
			return decodeValue(d, &p.MaxWaiters, "an integer")
		case "max_rate":
			return decodeValue(d, &p.MaxRate, "an integer")
		}
		return errors.New("unknown field: use deny, lock, read, max_ttl, max_min_hold, max_waiters or max_rate")
	})
	if err != nil {
		return nil, err
	}
	if p.MaxTTL > 0 && p.MaxTTL < minTTL {
		return nil, fmt.Errorf("max_ttl is %v, but no request can have less than %v (4 election timeouts)", p.MaxTTL, minTTL)
	}
	return p, p.Check()
}

// object reads an object, and calls readValue for each name in it.
func (d decoder) object(readValue func(name string) error) error {
	if first, _ := d.Token(); first != json.Delim('{') {
		return errors.New("must be an object")
	}
	seen := map[string]bool{}
	for d.More() {
		token, _ := d.Token()
		name, _ := token.(string)
		if seen[name] {
			return fmt.Errorf("%.64q appears twice", name)
		}
		seen[name] = true
		if err := readValue(name); err != nil {
			return fmt.Errorf("%.64q: %w", name, err)
		}
	}
	_, err := d.Token()
	return err
}

func (d decoder) prefixes(target *[]string) error {
	var list []*string
	if err := decodeValue(d, &list, `a list of prefixes, such as ["jobs/"]`); err != nil {
		return err
	}
	for _, prefix := range list {
		if prefix == nil { // as an empty string, it would match every key
			return errors.New("null is not a prefix")
		}
		*target = append(*target, *prefix)
	}
	return nil
}

func (d decoder) duration(target *time.Duration) (err error) {
	var text string
	if err := decodeValue(d, &text, `a duration, such as "30s"`); err != nil {
		return err
	}
	*target, err = time.ParseDuration(text)
	return err
}

// decodeValue reads a value that is not null. want describes its type for the error.
func decodeValue[T any](d decoder, target *T, want string) error {
	var value *T
	if d.Decode(&value) != nil || value == nil {
		return errors.New("must be " + want)
	}
	*target = *value
	return nil
}

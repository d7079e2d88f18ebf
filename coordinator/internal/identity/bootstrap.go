package identity

import (
	"crypto/sha256"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"reflect"
	"slices"

	"github.com/palisade-go/palisade/statemachine"
)

// Bootstrap holds a cluster's immutable initial settings. Its JSON encoding is
// stored and hashed, so existing fields must not change. New fields go at the
// end, with omitempty.
type Bootstrap struct {
	Cluster string                `json:"cluster"`
	Members []statemachine.NodeID `json:"members"` // sorted
	Groups  int                   `json:"groups"`
	Slots   int                   `json:"slots"`
	Hash    string                `json:"hash"` // function that maps keys to slots
	Epoch   uint64                `json:"epoch"`
	Engine  string                `json:"engine"` // fixed Dragonboat settings
}

// Encode returns the JSON encoding that Sum hashes.
func (c Bootstrap) Encode() string {
	data, err := json.Marshal(c)
	if err != nil {
		panic("identity: encode bootstrap config: " + err.Error())
	}
	return string(data)
}

// DecodeBootstrap parses the output of Encode.
func DecodeBootstrap(encoded string) (Bootstrap, error) {
	var c Bootstrap
	if err := json.Unmarshal([]byte(encoded), &c); err != nil {
		return Bootstrap{}, fmt.Errorf("decode bootstrap config: %w", err)
	}
	return c, nil
}

// Sum returns the cluster ID, which is the SHA-256 hash of the encoded config.
func (c Bootstrap) Sum() [sha256.Size]byte { return sha256.Sum256([]byte(c.Encode())) }

// DeploymentID returns Dragonboat's deployment ID: the first 8 bytes of Sum, or 1
// if they are zero.
func (c Bootstrap) DeploymentID() uint64 {
	sum := c.Sum()
	return max(1, binary.BigEndian.Uint64(sum[:8]))
}

// MismatchError reports that a data directory was created with a different value
// for an immutable setting.
type MismatchError struct {
	Dir        string
	Field      string
	Stored     string
	Configured string
}

// Error implements error.
func (e *MismatchError) Error() string {
	source := "the configuration"
	if e.fixedByVersion() {
		source = "this version"
	}
	return fmt.Sprintf("%s: %s: directory was created with %s, but %s has %s", e.Dir, e.Field, e.Stored, source, e.Configured)
}

// Is matches ErrFormat if the setting is fixed by the library version and cannot
// be configured.
func (e *MismatchError) Is(target error) bool { return target == ErrFormat && e.fixedByVersion() }

func (e *MismatchError) fixedByVersion() bool {
	return e.Field == "slots" || e.Field == "hash" || e.Field == "engine"
}

// Difference is a field that differs between two bootstrap configs.
type Difference struct{ Field, Ours, Theirs string }

// Compare returns the fields in which c and theirs differ.
func (c Bootstrap) Compare(theirs Bootstrap) []Difference {
	var differences []Difference
	ours, other := reflect.ValueOf(c), reflect.ValueOf(theirs)
	for i := range ours.NumField() {
		a, b := ours.Field(i).Interface(), other.Field(i).Interface()
		if reflect.DeepEqual(a, b) {
			continue
		}
		differences = append(differences, Difference{ours.Type().Field(i).Tag.Get("json"), fmt.Sprint(a), fmt.Sprint(b)})
	}
	return differences
}

// mismatches returns a *MismatchError for each field that differs.
func (c Bootstrap) mismatches(dir string, configured Bootstrap) []error {
	var problems []error
	for _, d := range c.Compare(configured) {
		problems = append(problems, &MismatchError{dir, d.Field, d.Ours, d.Theirs})
	}
	return problems
}

// normalized returns a copy of c with sorted members.
func (c Bootstrap) normalized() Bootstrap {
	c.Members = slices.Sorted(slices.Values(c.Members))
	return c
}

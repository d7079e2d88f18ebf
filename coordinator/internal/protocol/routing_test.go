package protocol

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestSlot_GoldenVectors(t *testing.T) {
	// Computed by an independent implementation.
	for key, slot := range map[string]uint32{
		"":                       4033,
		"a":                      192,
		"invoice-export":         2562,
		"customer:{42}:billing":  3108,
		"customer:{42}:export":   3108,
		"{}":                     290,
		"{}x":                    1822,
		"\x00":                   2707,
		"\xff\xfe":               3511,
		"naïve":                  2413,
		"a\x00b":                 4011,
		"orders/2026-11-29/0001": 1489,
	} {
		require.Equal(t, slot, slotOf(key), "slot of %q", key)
	}
	require.Equal(t, 4096, Slots)
}

func TestSlot_HashTag(t *testing.T) {
	for key, tag := range map[string]string{
		"customer:{42}:billing": "42",
		"{a}{b}":                "a",
		"x{a}b}":                "a",
		"{{a}}":                 "{a",
		"{}{a}":                 "{}{a}", // an empty tag is ignored
		"a}b{c}":                "c",
		"{a":                    "{a",
		"a}":                    "a}",
		"plain":                 "plain",
	} {
		require.Equal(t, tag, tagOf(key), "tag of %q", key)
	}
	require.Equal(t, slotOf("customer:{42}:billing"), slotOf("customer:{42}:export"))
	require.Equal(t, slotOf("42"), slotOf("customer:{42}:export"))
}

func TestSlot_UniformDistribution(t *testing.T) {
	const keys = 400_000
	for _, form := range []string{"%d", "key-%d", "tenant/%08d/lock", "%x"} {
		var counts [Slots]int
		for i := range keys {
			counts[slotOf(fmt.Sprintf(form, i))]++
		}
		// The mean is about 98 keys per slot, with a standard deviation of 10.
		for slot, n := range counts {
			require.InDelta(t, keys/Slots, n, 70, "slot %d with keys of the form %q", slot, form)
		}
	}
}

func TestGroupOfPrefix(t *testing.T) {
	const groups = 64
	for prefix, want := range map[string]bool{
		"": false, "a": false, "{a": false, "a}": false, "{}": false, "{}{a}": false, "}{a": false,
		"{a}": true, "x{a}/": true, "{a}{": true,
	} {
		group, ok := GroupOfPrefix(prefix, groups)
		require.Equal(t, want, ok, "prefix %q", prefix)
		for _, suffix := range []string{"", "b", "}", "{b}"} {
			if ok {
				require.Equal(t, GroupOf(prefix+suffix, groups), group, "key %q", prefix+suffix)
			}
		}
	}
}

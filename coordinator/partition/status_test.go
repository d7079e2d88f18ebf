package partition

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/token"
)

func TestSummarize(t *testing.T) {
	type holders = []coordinator.Holder
	a, b := coordinator.Process{Client: "a"}, coordinator.Process{Client: "b"}
	var lastToken token.Token
	lease := func(p coordinator.Process, metadata string) coordinator.Holder {
		lastToken++
		return coordinator.Holder{Request: coordinator.Request{Process: p, Token: lastToken, Metadata: metadata}}
	}
	held := func(suffix string, h coordinator.Holder) coordinator.KeyInfo {
		return coordinator.KeyInfo{Key: "orders/partition/" + suffix, Holder: &h, Holders: holders{h}}
	}
	revoked := lease(a, "count=3 x")
	revoked.Revoked = true
	delayed := lease(b, "count=3 y")
	delayed.Delay = coordinator.DelayLockDelay
	otherCount := lease(b, "count=8 y")

	for name, tt := range map[string]struct {
		roster holders
		keys   []coordinator.KeyInfo
		want   Status
	}{
		"unknown name": {},
		"no valid count": {
			roster: holders{lease(a, "text"), lease(a, "count=-1 x"), lease(a, fmt.Sprintf("count=%d x", MaxCount+1))},
		},
		"share of none": {
			roster: holders{lease(a, "count=1 x"), lease(b, "count=1 y")},
			keys:   []coordinator.KeyInfo{held("0", lease(a, "count=1 x")), held("0/other", lease(b, "count=9 z"))},
			want: Status{Count: 1, Processes: []ProcessStatus{
				{Process: a, Value: "x", Count: 1, Starts: 1, Share: 1, Owned: []int{0}},
				{Process: b, Value: "y", Count: 1, Starts: 1},
			}},
		},
		"two starts": {
			roster: holders{lease(a, "count=3 x"), lease(a, "count=3 y"), lease(a, "count=3 x")},
			want: Status{Count: 3, Unowned: []int{0, 1, 2}, Processes: []ProcessStatus{
				{Process: a, Value: "x", Count: 3, Starts: 2, Share: 2},
				{Process: a, Value: "y", Count: 3, Starts: 1, Share: 1},
			}},
		},
		"revoked and delayed, with an empty roster": {
			keys: []coordinator.KeyInfo{held("0", revoked), {Key: "orders/partition/1", Delayed: holders{delayed}}, held("2", lease(a, "count=3 x"))},
			want: Status{
				Count: 3, Unowned: []int{0, 1}, Locked: map[int]coordinator.Holder{0: revoked, 1: delayed},
				Processes: []ProcessStatus{{Process: a, Value: "x", Count: 3, Owned: []int{2}}},
			},
		},
		"counts differ": {
			roster: holders{lease(a, "count=2 x")},
			keys:   []coordinator.KeyInfo{held("1", otherCount), held("7", lease(a, "count=8 x"))},
			want: Status{
				Count: 2, Unowned: []int{0, 1}, Locked: map[int]coordinator.Holder{1: otherCount},
				Processes: []ProcessStatus{
					{Process: a, Value: "x", Count: 2, Starts: 1, Share: 2},
					{Process: b, Value: "y", Count: 8},
					{Process: a, Value: "x", Count: 8},
				},
			},
		},
	} {
		got := summarize("orders", coordinator.KeyInfo{Holders: tt.roster}, tt.keys)
		if len(got.Locked) == 0 {
			got.Locked = nil
		}
		require.Equal(t, tt.want, got, name)
	}
}

func TestNameOf(t *testing.T) {
	for key, want := range map[string]string{
		"orders/roster":             "orders",
		"orders/partition/7":        "orders",
		"a/partition/1/partition/0": "a/partition/1",
		"a/partition/roster":        "a/partition",
		"orders/partition/07":       "",
		"orders/partition/":         "",
		"orders/other/7":            "",
		"/roster":                   "",
		"7":                         "",
	} {
		name, ok := NameOf(key)
		require.Equal(t, want, name, key)
		require.Equal(t, want != "", ok, key)
	}
}

package periodic

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/internal/testutil"
	"github.com/palisade-go/palisade/token"
	"github.com/palisade-go/palisade/token/sqlfence"
)

// The tests that need a database are in the module jobtest.

var january = time.Date(2030, time.January, 1, 0, 0, 0, 0, time.UTC)

func TestJob_Validate(t *testing.T) {
	valid := Job{Name: strings.Repeat("n", token.MaxResourceBytes), Schedule: Every(time.Hour), Start: january}
	require.NoError(t, valid.validate())
	for i, test := range []struct {
		change func(*Job)
		want   string
	}{
		{func(j *Job) { j.Name = "" }, "name"},
		{func(j *Job) { j.Name += "n" }, "name"},
		{func(j *Job) { j.Name = "\x00" }, "name"},
		{func(j *Job) { j.Name = "\xff" }, "name"},
		{func(j *Job) { j.Start = time.Time{} }, "either"},
		{func(j *Job) { j.StartWhenCreated = true }, "either"},
		{func(j *Job) { j.Start = time.Now() }, "time.Now"},
		{func(j *Job) { j.Start = time.Now().Add(-time.Hour) }, "time.Now"},
		{func(j *Job) { j.Start = january.Add(time.Millisecond) }, "time.Now"},
		{func(j *Job) { j.Start = time.Unix(0, 0) }, "after 1970"},
		{func(j *Job) { j.Start = time.Unix(january.UnixMilli(), 0) }, "9999"},
		{func(j *Job) { j.Schedule = nil }, "Schedule is nil"},
		{func(j *Job) { j.Schedule = func(time.Time) time.Time { panic("a bug") } }, "panic: a bug"},
		{func(j *Job) { j.Schedule = Every(0) }, "no valid time"},
		{func(j *Job) { j.Schedule = Every(-time.Hour) }, "no valid time"},
		{func(j *Job) { j.Schedule = Daily(nil, 0, 0) }, "no valid time"},
		{func(j *Job) { j.Schedule = Daily(time.UTC, 24, 0) }, "no valid time"},
		{func(j *Job) { j.Schedule = Weekly(time.UTC, 7, 0, 0) }, "no valid time"},
		{func(j *Job) { j.Schedule = Monthly(time.UTC, 0, 60) }, "no valid time"},
		{func(j *Job) { *j = Job{Name: "n", Schedule: Every(0), StartWhenCreated: true} }, "no valid time"},
	} {
		job := valid
		test.change(&job)
		err := job.validate()
		require.ErrorIs(t, err, coordinator.ErrInvalid, i)
		require.ErrorContains(t, err, test.want, i)
	}
}

func TestJob_NextPeriod(t *testing.T) {
	daily := Daily(loadZone(t, "Europe/Berlin"), 1, 0) // midnight in UTC
	now := january.AddDate(0, 0, 10).Add(time.Hour)
	for _, job := range []Job{{Schedule: daily, Start: january}, {Schedule: daily, StartWhenCreated: true}} {
		for finished, want := range map[string]string{
			"2030-01-01T00:00:00Z":      "Jan 1 01:00 to Jan 2 01:00",
			"2030-01-05T01:00:00+01:00": "Jan 5 01:00 to Jan 6 01:00",
			"2030-01-05T12:00:00Z":      "Jan 5 13:00 to Jan 6 01:00",
			"2030-01-12T00:00:00Z":      "Jan 12 01:00 to Jan 13 01:00",
			"2030-01-12T00:00:01Z":      "after the current period",
			"2029-12-31T23:59:59Z":      "before the job's start",
			"1893801600":                "RFC 3339",
			"2030-01-05 00:00:00":       "RFC 3339",
			"2030-01-05":                "RFC 3339",
			"":                          "RFC 3339",
		} {
			const layout = "Jan 2 15:04"
			p, err := job.nextPeriod(table{}, row{started: formatTime(january), finished: finished}, now)
			if err != nil {
				require.ErrorContains(t, err, want, finished)
			} else {
				require.Equal(t, want, p.From.Format(layout)+" to "+p.To.Format(layout), finished)
			}
		}
	}
}

func TestJob_NextPeriodAfterStartHasChanged(t *testing.T) {
	const refused = "never advanced"
	day := func(n int) time.Time { return january.AddDate(0, 0, n) }
	rowOf := func(started, finished int) row {
		return row{started: formatTime(day(started)), finished: formatTime(day(finished))}
	}
	now := day(10).Add(time.Hour)
	for name, test := range map[string]struct {
		start time.Time // or zero for StartWhenCreated
		row   row
		err   string
	}{
		"future start":                     {day(99), rowOf(99, 99), ""},
		"future start, row follows it":     {day(99), rowOf(0, 99), ""},
		"future row, StartWhenCreated":     {time.Time{}, rowOf(99, 99), refused},
		"future row, earlier future start": {day(98), rowOf(99, 99), refused},
		"new row, StartWhenCreated":        {time.Time{}, rowOf(10, 10), ""},
		"unused row, earlier start":        {day(9), rowOf(10, 10), refused},
		"advanced row, earlier start":      {day(0), rowOf(5, 6), ""},
		"only finished was set back":       {day(0), rowOf(5, 0), ""},
		"started is not a time":            {day(0), row{started: "?", finished: formatTime(day(1))}, ""},
	} {
		job := Job{Schedule: Every(24 * time.Hour), Start: test.start, StartWhenCreated: test.start.IsZero()}
		p, err := job.nextPeriod(table{}, test.row, now)
		if test.err != "" {
			require.ErrorContains(t, err, test.err, name)
			continue
		}
		require.NoError(t, err, name)
		require.Equal(t, test.row.finished, formatTime(p.From), name)
	}
}

func TestJob_DueAt(t *testing.T) {
	for _, test := range []struct{ period, delay, want time.Duration }{
		{10 * time.Second, 0, time.Second},
		{time.Hour, 0, time.Minute},
		{time.Hour, 2 * time.Hour, 2 * time.Hour},
		{time.Hour, -time.Second, 0},
	} {
		p := Period{From: january, To: january.Add(test.period)}
		require.Equal(t, test.want, Job{Delay: test.delay}.dueAt(p).Sub(p.To), test)
	}
}

func TestJob_FirstRow(t *testing.T) {
	firstEnd := january.Add(time.Hour)
	fixed := Job{Schedule: Every(time.Hour), Start: january}
	for now, want := range map[time.Time]bool{january.AddDate(-1, 0, 0): true, firstEnd.Add(-1): true, firstEnd: false} {
		r, ok := fixed.firstRow(now)
		require.Equal(t, want, ok, now)
		p, err := fixed.nextPeriod(table{}, r, now)
		require.NoError(t, err)
		require.Equal(t, Period{From: january, To: firstEnd}, p)
	}

	r, ok := Job{Schedule: Every(time.Hour), StartWhenCreated: true}.firstRow(firstEnd.Add(time.Millisecond))
	require.True(t, ok)
	require.Equal(t, row{started: "2030-01-01T01:00:00Z", finished: "2030-01-01T01:00:00Z"}, r)
}

func TestSchema_Golden(t *testing.T) {
	var text strings.Builder
	for _, d := range []sqlfence.Dialect{sqlfence.PostgreSQL, sqlfence.SQLite, sqlfence.MySQL, sqlfence.MySQLOneWriter} {
		fmt.Fprintf(&text, "%v: %s\n", d, Schema(d))
	}
	berlin := january.In(loadZone(t, "Europe/Berlin"))
	fmt.Fprintf(&text, "times: %s %s\n", formatTime(berlin), formatTime(berlin.Add(time.Millisecond)))
	testutil.Golden(t, "table-v1.txt", text.String())
	require.Empty(t, Schema(0))
}

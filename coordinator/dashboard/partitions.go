package dashboard

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/internal/bridge"
	"github.com/palisade-go/palisade/coordinator/internal/catalog"
	"github.com/palisade-go/palisade/coordinator/partition"
)

const (
	// setTimeout limits the read of a set, which can list partition.MaxCount keys.
	setTimeout = 5 * time.Second
	// maxSets is the number of sets that are cached, and that can be read at once.
	maxSets = 8
	// maxSetLinks is the number of sets to which a page links.
	maxSetLinks = 50
)

var errNoAnswer = errors.New("that needs a quorum in every group, and the cluster did not answer in time")

// setDetails is the data of the page of a set of partitions.
type setDetails struct {
	Name      string       `json:"name"`
	Count     int          `json:"count"`       // 0 if no process runs the set
	Age       float64      `json:"age_seconds"` // of the read
	Processes []ownerRow   `json:"processes"`   // oldest first
	Unowned   []unownedRow `json:"unowned"`

	Problem    string   `json:"-"` // why the set cannot be read
	ShowValues bool     `json:"-"`
	Health     overview `json:"-"` // see Dashboard.health
}

// ownerRow mirrors partition.ProcessStatus.
type ownerRow struct {
	Process    string `json:"process"`         // differs from that of every other row
	Value      string `json:"value,omitempty"` // only with Options.ShowMetadata
	Starts     int    `json:"starts"`
	Share      int    `json:"share"`
	Owned      int    `json:"owned"`
	Partitions []int  `json:"partitions"`
	Note       string `json:"note,omitempty"`
}

// Ranges returns the partitions in the form "0-3 7", like those without an owner.
func (o ownerRow) Ranges() string { return partition.UnownedGroup{Partitions: o.Partitions}.Ranges() }

// unownedRow mirrors partition.UnownedGroup.
type unownedRow struct {
	State      string `json:"state"`
	Process    string `json:"process,omitempty"` // that keeps the keys locked
	Partitions []int  `json:"partitions"`
	Ranges     string `json:"-"`
}

// TotalUnowned returns the number of partitions without an owner.
func (s setDetails) TotalUnowned() (n int) {
	for _, row := range s.Unowned {
		n += len(row.Partitions)
	}
	return n
}

// Stale reports whether the page needs the age of its read.
func (s setDetails) Stale() bool { return s.Age > seconds(staleAfter) }

// describeSet builds the page of a set from a read that its viewers share.
func (d *Dashboard) describeSet(ctx context.Context, name string) (setDetails, error) {
	a := d.attached.Load()
	if a == nil {
		return setDetails{}, errNotOpen
	}
	// A known outage needs no read to time out, and the owners of an earlier read may be gone.
	if groups := bridge.AdminOf(a.node).UnavailableGroups(); len(groups) > 0 {
		names := catalog.FormatGroups(groups, len(a.node.Status().Groups))
		return setDetails{}, fmt.Errorf("that needs a quorum in every group, and this process reaches no quorum in %s", names)
	}
	shared, err := d.sets.of(name)
	if err != nil {
		return setDetails{}, err
	}
	result, err := shared.get(ctx, func(ctx context.Context) *setResult {
		return d.readSet(ctx, a.node, name)
	})
	if err != nil {
		return setDetails{}, err
	}
	details := result.details
	details.Age = seconds(time.Since(result.at))
	return details, result.err
}

// setResult is the immutable result of a read of a set.
type setResult struct {
	at       time.Time
	duration time.Duration
	details  setDetails
	err      error
}

func (r *setResult) cost() (time.Duration, error) { return r.duration, r.err }

func (d *Dashboard) readSet(ctx context.Context, node *coordinator.Coordinator, name string) *setResult {
	ctx, cancel := context.WithTimeout(ctx, setTimeout)
	defer cancel()
	start := time.Now()
	status, err := partition.Describe(ctx, node, name)
	if errors.Is(err, coordinator.ErrUnavailable) || errors.Is(err, context.DeadlineExceeded) {
		err = errNoAnswer // the health lines have the details
	}
	details := d.newRowBuilder().set(name, status)
	return &setResult{at: start, duration: time.Since(start), details: details, err: err}
}

// set converts status to the rows of a set's page.
//
// Processes that have the same name differ in their values, which are metadata. So they get
// numbers, from the oldest. A hash of a value would reveal one that can be guessed.
func (b rowBuilder) set(name string, status partition.Status) setDetails {
	details := setDetails{Name: name, Count: status.Count, Processes: []ownerRow{}, Unowned: []unownedRow{}, ShowValues: b.showMetadata}
	namesakes := map[string]int{}
	for _, p := range status.Processes {
		namesakes[b.labels.process(p.Process)]++
	}
	numbers := map[string]int{}
	for _, p := range status.Processes {
		label := b.labels.process(p.Process)
		if namesakes[label] > 1 {
			numbers[label]++
			label = fmt.Sprintf("%s (%d)", label, numbers[label])
		}
		details.Processes = append(details.Processes, ownerRow{
			Process:    label,
			Value:      b.metadata(p.Value),
			Starts:     p.Starts,
			Share:      p.Share,
			Owned:      len(p.Owned),
			Partitions: append([]int{}, p.Owned...),
			Note:       status.Note(p),
		})
	}
	for _, group := range status.UnownedGroups() {
		row := unownedRow{State: group.State, Partitions: group.Partitions, Ranges: group.Ranges()}
		if group.Process != (coordinator.Process{}) {
			row.Process = b.labels.process(group.Process)
		}
		details.Unowned = append(details.Unowned, row)
	}
	return details
}

// setCache holds the shared reads of the sets that were viewed last.
type setCache struct {
	mu   sync.Mutex
	sets []*cachedSet // least recently viewed first
}

type cachedSet struct {
	name string
	sharedRead[*setResult]
}

// of returns the entry of a set. It fails if maxSets others are being read.
func (c *setCache) of(name string) (*cachedSet, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	set := &cachedSet{name: name}
	if i := slices.IndexFunc(c.sets, func(s *cachedSet) bool { return s.name == name }); i >= 0 {
		set = c.sets[i]
		c.sets = slices.Delete(c.sets, i, i+1)
	}
	if len(c.sets) == maxSets {
		idle := slices.IndexFunc(c.sets, func(s *cachedSet) bool { return !s.isRunning() })
		if idle < 0 {
			return nil, errOverloaded
		}
		c.sets = slices.Delete(c.sets, idle, idle+1)
	}
	c.sets = append(c.sets, set)
	return set, nil
}

// setLinks names the sets of partitions to which some keys belong.
type setLinks struct {
	Names []string // sorted; at most maxSetLinks
	More  bool     // Names omits some sets
}

// add adds the set of a key, if it has one.
func (l *setLinks) add(key string) {
	name, ok := partition.NameOf(key)
	if !ok {
		return
	}
	i, isListed := slices.BinarySearch(l.Names, name)
	if isListed {
		return
	}
	if len(l.Names) == maxSetLinks {
		l.More = true
		return
	}
	l.Names = slices.Insert(l.Names, i, name)
}

// Sets names the key's set of partitions, if it has one.
func (k keyDetails) Sets() (links setLinks) {
	links.add(k.Exact)
	return links
}

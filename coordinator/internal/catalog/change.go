package catalog

import (
	"cmp"
	"fmt"
	"slices"
)

// Op is a kind of change.
type Op string

// The kinds of membership change.
const (
	OpRemove        Op = "remove"
	OpResize        Op = "resize"
	OpEnableRepair  Op = "enable repair"
	OpDisableRepair Op = "disable repair"
)

// Change is an administrator's request.
type Change struct {
	ID   uint64 `cbor:"1,keyasint,omitzero"` // random; the same in each retry
	Op   Op     `cbor:"2,keyasint,omitzero"`
	Node NodeID `cbor:"3,keyasint,omitzero"`                  // for OpRemove
	By   string `cbor:"5,keyasint,omitzero"`                  // the authenticated requester
	Size int    `cbor:"8,keyasint,omitzero" json:",omitzero"` // for OpResize
}

// Includes reports whether ch is among the latest changes of c.
func (c *Catalog) Includes(ch Change) bool { return slices.Contains(c.Changes, ch) }

// maxChanges is the maximum length of Catalog.Changes.
const maxChanges = 32

// Reason classifies an Error. The values are part of the wire format.
type Reason string

func (r Reason) Error() string { return string(r) }

// Reasons for refusing a change. Package coordinator documents them.
const (
	ErrInvalid          Reason = "invalid argument"
	ErrUnsafeChange     Reason = "unsafe membership change"
	ErrNotMember        Reason = "not a member"
	ErrNotFound         Reason = "not found"
	ErrPermissionDenied Reason = "permission denied"
	ErrLimitExceeded    Reason = "limit exceeded"
)

// Error explains why a change was refused.
type Error struct {
	Reason Reason `cbor:"1,keyasint,omitzero"`
	Detail string `cbor:"2,keyasint,omitzero"`
}

func (e *Error) Error() string { return string(e.Reason) + ": " + e.Detail }
func (e *Error) Unwrap() error { return e.Reason }

// Errorf returns an *Error with this reason.
func (r Reason) Errorf(format string, args ...any) error {
	return &Error{r, fmt.Sprintf(format, args...)}
}

// Check returns an *Error if the change is invalid in any cluster.
func (ch Change) Check() error {
	known := ch.Op == OpRemove || (ch.Op == OpResize || ch.setsRepair()) && ch.Node == 0
	switch {
	case !known:
		return ErrInvalid.Errorf("unsupported change %.16q", ch.Op)
	case ch.Op == OpResize && !ValidSize(ch.Size):
		return ErrInvalid.Errorf("the size is %d: must be 1, or 3 to %d", ch.Size, MaxMembers)
	case ch.Op == OpRemove && (ch.Node < 1 || ch.Node > MaxNodeID):
		return ErrInvalid.Errorf("node ID is %d: must be 1 to %d", ch.Node, uint64(MaxNodeID))
	}
	return nil
}

// ValidSize reports whether a cluster may have this number of members.
func ValidSize(size int) bool { return size == 1 || size >= minReplicas && size <= MaxMembers }

// CheckMultiple returns an error unless a valid size can be divided into replica sets; see
// placement.go. A sole member is always allowed. With a replica count of zero, so is any size up to
// MaxReplicas.
func CheckMultiple(size, replicas int) error {
	setSize := cmp.Or(replicas, min(size, MaxReplicas))
	if size == 1 || size%setSize == 0 {
		return nil
	}
	lower := size - size%setSize
	upper := lower + setSize
	advice := fmt.Sprintf("%d or %d", lower, upper)
	switch {
	case lower == 0:
		advice = fmt.Sprint(upper)
	case upper > MaxMembers:
		advice = fmt.Sprint(lower)
	}
	return fmt.Errorf("must be a multiple of the %d replicas of each group: set it to %s", setSize, advice)
}

// ValidReplicas reports whether each group may have that many replicas. Zero means one on every
// member.
func ValidReplicas(replicas int) bool { return slices.Contains([]int{0, 3, 5, 7}, replicas) }

func (ch Change) setsRepair() bool { return ch.Op == OpEnableRepair || ch.Op == OpDisableRepair }

// Apply returns the next version of c, or c itself if it already includes the change.
// The result is valid only as the version that directly follows c. Errors are of type *Error.
func (c *Catalog) Apply(ch Change) (*Catalog, error) {
	// A request whose reply was lost is sent again, perhaps much later. It must not take
	// effect twice: a repeated resize would undo a later one.
	if c.Includes(ch) {
		return c, nil
	}
	next := c.next()
	err := ch.Check()
	switch {
	case err != nil:
		// The change is invalid; err is returned below.
	case ch.setsRepair():
		next.AutoRepair.Disabled = ch.Op == OpDisableRepair
	case ch.Op == OpResize:
		err = next.resize(ch.Size)
	case ch.Op == OpRemove:
		err = next.remove(ch.Node)
	}
	changesMembership := !slices.Equal(next.Members, c.Members) || next.Size != c.Size || next.AutoRepair.Disabled != c.AutoRepair.Disabled
	if err != nil || !changesMembership {
		return c, err
	}
	next.Changes = append(next.Changes[max(0, len(next.Changes)+1-maxChanges):], ch)
	return next, nil
}

// resize carries out OpResize.
func (c *Catalog) resize(size int) error {
	if fewest := max(minReplicas, c.Replicas); size < fewest && size < c.Size {
		return ErrUnsafeChange.Errorf("the cluster needs at least %d members: only `palisadectl recover --replace` goes below that", fewest)
	}
	if err := CheckMultiple(size, c.Replicas); err != nil {
		return ErrInvalid.Errorf("the size is %d: %v", size, err)
	}
	c.Size = size
	return nil
}

// remove carries out OpRemove. It cannot cost a quorum, because the member keeps its replicas until
// those of a successor have caught up.
func (c *Catalog) remove(node NodeID) error {
	m, listed := c.Member(node)
	switch {
	case !listed:
		return ErrNotMember.Errorf("node %d is not a member: see `palisadectl status`", node)
	case c.Size == 1:
		return ErrUnsafeChange.Errorf("the only member cannot be replaced: run `palisadectl member resize 3` first")
	}
	m.Unwanted = true
	c.setMember(m)
	return nil
}

package catalog

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/palisade-go/palisade/coordinator/internal/policy"
	"github.com/palisade-go/palisade/coordinator/internal/protocol/hostport"
)

// Op is a kind of change.
type Op string

// The kinds of membership change.
const (
	OpAdd     Op = "add"
	OpRemove  Op = "remove"
	OpReplace Op = "replace"

	// These concern no member, so Change.Node is 0.
	OpResize        Op = "resize"
	OpEnableRepair  Op = "enable repair"
	OpDisableRepair Op = "disable repair"
)

// Change is an administrator's request.
type Change struct {
	ID      uint64 `cbor:"1,keyasint,omitzero"` // random; the same in each retry
	Op      Op     `cbor:"2,keyasint,omitzero"`
	Node    NodeID `cbor:"3,keyasint,omitzero"`
	Address string `cbor:"4,keyasint,omitzero" json:",omitzero"` // for OpAdd
	By      string `cbor:"5,keyasint,omitzero"`                  // the authenticated requester

	Client string         `cbor:"6,keyasint,omitzero" json:",omitzero"` // the name, if ChangesAccess is true
	Policy *policy.Policy `cbor:"7,keyasint,omitzero" json:",omitzero"` // for OpSetPolicy
	Size   int            `cbor:"8,keyasint,omitzero" json:",omitzero"` // for OpResize
}

// recorded returns ch as it appears in Catalog.Changes. The policy is large, and the ID is enough to
// recognize a retry.
func (ch Change) recorded() Change {
	ch.Policy = nil
	return ch
}

// Includes reports whether ch is among the latest changes of c.
func (c *Catalog) Includes(ch Change) bool { return slices.Contains(c.Changes, ch.recorded()) }

// maxChanges is the maximum length of Catalog.Changes.
const maxChanges = 32

// Reason classifies an Error. The values are part of the wire format.
type Reason string

func (r Reason) Error() string { return string(r) }

// Reasons for refusing a change. Package coordinator documents them.
const (
	ErrInvalid          Reason = "invalid argument"
	ErrConflict         Reason = "membership conflict"
	ErrUnsafeChange     Reason = "unsafe membership change"
	ErrNotMember        Reason = "not a member"
	ErrNotFound         Reason = "not found"
	ErrPermissionDenied Reason = "permission denied"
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
	if ch.ChangesAccess() {
		return ch.checkAccess()
	}
	if ch.Client != "" || ch.Policy != nil {
		return ErrInvalid.Errorf("unsupported change %.16q", ch.Op)
	}
	if ch.setsRepair() && ch.Node == 0 && ch.Address == "" {
		return nil
	}
	if ch.Op == OpResize && ch.Node == 0 && ch.Address == "" {
		if !ValidSize(ch.Size) {
			return ErrInvalid.Errorf("the size is %d: must be 1, or 3 to %d", ch.Size, MaxMembers)
		}
		return nil
	}
	if ch.Node < 1 || ch.Node > MaxNodeID {
		return ErrInvalid.Errorf("node ID is %d: must be 1 to %d", ch.Node, uint64(MaxNodeID))
	}
	if ch.Op == OpAdd {
		if _, err := hostport.ParsePeer(ch.Address); err != nil {
			return ErrInvalid.Errorf("address %.64q: %v", ch.Address, err)
		}
	} else if ch.Op != OpRemove && ch.Op != OpReplace || ch.Address != "" {
		return ErrInvalid.Errorf("unsupported change %.16q", ch.Op)
	}
	return nil
}

// ValidSize reports whether a cluster may have this number of members.
func ValidSize(size int) bool { return size == 1 || size >= minReplicas && size <= MaxMembers }

func (ch Change) setsRepair() bool { return ch.Op == OpEnableRepair || ch.Op == OpDisableRepair }

// Apply returns the next version of c, or c itself if it already includes the change.
// The result is valid only as the direct successor of c. Errors are of type *Error.
func (c *Catalog) Apply(ch Change, reports Reports) (*Catalog, error) {
	// A request whose reply was lost is sent again, perhaps much later. It must not take
	// effect twice: a repeated add would bring back a member that has since been removed.
	if c.Includes(ch) {
		return c, nil
	}
	next := c.next()
	i, exists := slices.BinarySearchFunc(c.Members, ch.Node, func(m Member, id NodeID) int { return cmp.Compare(m.ID, id) })
	err := ch.Check()
	switch {
	case err != nil:
		// The change is invalid; err is returned below.
	case ch.ChangesAccess():
		err = next.applyAccess(ch)
	case ch.setsRepair():
		next.AutoRepair.Disabled = ch.Op == OpDisableRepair
	case ch.Op == OpResize:
		err = next.resize(ch.Size)
	case c.HasSize() && ch.Op != OpRemove:
		err = ErrConflict.Errorf("the cluster chooses its members from its spares: use `palisadectl member resize` or `palisadectl member remove`")
	case !exists && ch.Op == OpAdd:
		err = next.add(i, ch)
	case !exists:
		err = ErrNotMember.Errorf("the cluster has no node %d", ch.Node)
	case c.Size == 1:
		err = ErrUnsafeChange.Errorf("the only member cannot be replaced: run `palisadectl member resize 3` first")
	case c.HasSize():
		next.Members[i].Unwanted = true
	case ch.Op == OpRemove:
		err = next.remove(&next.Members[i], reports)
	case c.Members[i].Leaving:
		err = ErrConflict.Errorf("node %d is being removed: wait until it is gone, then add it again", ch.Node)
	case ch.Op == OpReplace:
		err = next.replace(&next.Members[i], reports)
	case c.Members[i].Directory == "":
		err = next.correctAddress(&next.Members[i], ch.Address)
	default:
		err = c.checkRepeatedAdd(c.Members[i], ch, reports)
	}
	// A change of Access is recorded even if it has no effect. Otherwise a delayed copy of the request
	// could undo a later change, and restore a right that was withdrawn.
	changesMembership := !slices.Equal(next.Members, c.Members) || next.Size != c.Size || next.AutoRepair.Disabled != c.AutoRepair.Disabled
	if err != nil || !changesMembership && !ch.ChangesAccess() {
		return c, err
	}
	next.Changes = append(next.Changes[max(0, len(next.Changes)+1-maxChanges):], ch.recorded())
	return next, nil
}

func (c *Catalog) add(index int, ch Change) error {
	if m, taken := c.memberAt(ch.Address); taken {
		return ErrConflict.Errorf("node %d already has the address %s", m.ID, m.Address)
	}
	if len(c.Members) == MaxMembers {
		return ErrInvalid.Errorf("the cluster has the maximum of %d members: remove one first", MaxMembers)
	}
	c.Members = slices.Insert(c.Members, index, Member{ID: ch.Node, Address: ch.Address})
	return nil
}

func (c *Catalog) memberAt(address string) (Member, bool) {
	return find(c.Members, func(m Member) bool { return hostport.Equal(m.Address, address) })
}

// correctAddress handles a request to add m, which was added before but has never had a
// directory. Nothing depends on its address yet, so the latest request sets it.
func (c *Catalog) correctAddress(m *Member, address string) error {
	if other, taken := c.memberAt(address); taken && other.ID != m.ID {
		return ErrConflict.Errorf("node %d already has the address %s", other.ID, other.Address)
	}
	m.Address = address
	return nil
}

// AddressAdvice tells an operator how to correct the address of a member that has never started.
func AddressAdvice(node NodeID) string {
	return fmt.Sprintf("if the address is wrong, run `palisadectl member add %d ADDRESS` with the right one", node)
}

// checkRepeatedAdd checks a request to add m, which already has a directory. The request
// succeeds without effect, unless it evidently means another machine.
func (c *Catalog) checkRepeatedAdd(m Member, ch Change, reports Reports) error {
	if !hostport.Equal(m.Address, ch.Address) {
		return ErrConflict.Errorf("node %d is already a member with the address %s: choose another ID", m.ID, m.Address)
	}
	if _, ok := reports[m.ID]; ok && !reports.Running(m) {
		return ErrConflict.Errorf("node %d is already a member with another data directory: %s", m.ID, c.RepairAdvice(m.ID, reports))
	}
	return nil
}

// ReplaceAdvice tells an operator how to replace a member's directory.
func ReplaceAdvice(node NodeID) string {
	return fmt.Sprintf("run `palisadectl member replace %d` or call ReplaceMember", node)
}

// remove marks m as leaving and assigns its replicas to other members. It refuses if the
// cluster would become too small, or if a group would lose
// its quorum. c is then partly modified, and Apply discards it.
func (c *Catalog) remove(m *Member, reports Reports) error {
	if m.Leaving {
		return nil
	}
	m.Leaving = true
	m.Replacing = false
	var affected []*Group
	for g := range c.replicasOn(m.ID) {
		affected = append(affected, g)
	}
	if n, needed := len(c.candidates()), max(minReplicas, c.Replicas); n < needed && len(affected) > 0 {
		return ErrUnsafeChange.Errorf("removing node %d would leave %d of the %d members that the cluster needs: "+
			"add and start another member first, or replace node %[1]d if it has lost its disk", m.ID, n, needed)
	}
	c.place(reports)
	for i := range c.Groups {
		g := &c.Groups[i]
		if !slices.Contains(affected, g) {
			continue
		}
		works := func(member Member) bool {
			r, _ := g.In(member.Directory)
			return reports.Running(member) && !reports.stalled(groupID(i), *g, r.ID)
		}
		remaining := slices.DeleteFunc(g.wantedNodes(), c.leaving)
		down := slices.DeleteFunc(slices.Clone(remaining), func(node NodeID) bool {
			other, _ := c.Member(node)
			return works(other)
		})
		// Refuse to remove a running member if half of the group's remaining replicas are
		// down or stalled. Skip the check if m is so itself, because it then adds nothing to the
		// quorum. Otherwise, with several members down, the removal of each could be refused
		// because of the others.
		if works(*m) && 2*len(down) >= c.replicaCount() {
			return ErrUnsafeChange.Errorf("removing node %d would leave a group without a quorum, because nodes %v are down or stalled: "+
				"start, replace or remove them first", m.ID, down)
		}
	}
	return nil
}

// replace makes m wait for a new directory. It has no effect on a member that has never had
// one. If m runs from its bound directory, replace fails, unless an earlier replacement bound
// that directory and is still in progress: the request then repeats that one, and has no effect.
//
// A sole voter cannot be replaced. Otherwise:
//
//  1. An empty directory is bound to the member, and gets a learner in place of the voter.
//  2. The group commits nothing until the old directory returns.
//  3. The old voter must then be removed, but no other is promoted while the cluster has fewer than
//     three members. The change never ends.
func (c *Catalog) replace(m *Member, reports Reports) error {
	soleVoter := slices.ContainsFunc(c.Groups, func(g Group) bool {
		voters := g.voters()
		return len(voters) == 1 && voters[0].ID.Node() == m.ID
	})
	switch {
	case soleVoter && !reports.Running(*m):
		return ErrUnsafeChange.Errorf("node %d is the only voter of a group, so no member can restore its data: "+
			"start it with its data directory, or if that is lost, see `palisadectl help recover`", m.ID)
	case !reports.Running(*m):
		m.Replacing = m.Directory != ""
	case c.state(*m) != StateReplacing:
		return ErrConflict.Errorf("node %d is running with a working data directory: to replace it, stop the node and delete its stores first", m.ID)
	}
	return nil
}

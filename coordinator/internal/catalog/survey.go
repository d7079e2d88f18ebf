package catalog

import (
	"cmp"
	"fmt"
	"slices"
	"time"
)

// NodeState is what a recovery needs to know about a process with a member certificate.
type NodeState struct {
	Node    NodeID  `cbor:"1,keyasint,omitzero"`
	Store   StoreID `cbor:"2,keyasint,omitzero"`
	Address string  `cbor:"3,keyasint,omitzero"`
	// Name, Configured and TTL are from the node's configuration.
	Name       string        `cbor:"12,keyasint,omitzero"`
	Configured Bootstrap     `cbor:"4,keyasint,omitzero"`
	TTL        time.Duration `cbor:"5,keyasint,omitzero"`

	Catalog *Catalog `cbor:"6,keyasint,omitzero"` // the stored one, or nil
	Retired *Retired `cbor:"7,keyasint,omitzero"`
	// Prepared is the plan that the node has recently prepared, or nil.
	Prepared *Recovery `cbor:"8,keyasint,omitzero"`
	// Committed is the plan that the node has committed, until the new cluster runs.
	Committed *Recovery `cbor:"9,keyasint,omitzero"`
	// Failure says why the replicas have stopped until the process restarts, or is empty.
	Failure string `cbor:"10,keyasint,omitzero"`
	// Conflict is set if a replica of the node ignores another; see ReplicaReport.Conflicts.
	Conflict bool `cbor:"11,keyasint,omitzero"`
}

// member returns the node's entry in Recovery.Members.
func (n NodeState) member() Member {
	return Member{ID: n.Node, Name: n.Name, Address: n.Address, Store: n.Store}
}

// Addresses returns the addresses of all nodes that n knows of.
func (n NodeState) Addresses() []string {
	members := Survey{n}.Members()
	if n.Committed != nil {
		members = append(members, n.Committed.Members...)
	}
	addresses := []string{n.Address}
	for _, m := range members {
		addresses = append(addresses, m.Address)
	}
	return addresses
}

// Follows reports whether the node has committed r.
func (n NodeState) Follows(r *Recovery) bool {
	if n.Committed != nil {
		return n.Committed.ID() == r.ID()
	}
	return n.Catalog != nil && n.Catalog.Recovery == r.ID()
}

// running reports whether the node takes part in the Raft groups of its cluster.
func (n NodeState) running() bool {
	return n.Failure == "" && n.Committed == nil && n.Catalog.Bootstrapped() && n.Catalog.Admits(n.Node, n.Store)
}

// generation returns the highest generation that the node has used or has committed to.
func (n NodeState) generation() (generation uint64) {
	if n.Catalog != nil {
		generation = n.Catalog.Generation
	}
	if n.Committed != nil {
		generation = max(generation, n.Committed.Generation)
	}
	return generation
}

// Survey holds the states of the processes that answer at any known address, sorted by node ID. An
// ID appears more than once if processes with different stores use it.
type Survey []NodeState

// catalogs returns the catalogs that the nodes have stored or retired from.
func (s Survey) catalogs() []*Catalog {
	var current, retired []*Catalog
	for _, n := range s {
		if n.Catalog != nil {
			current = append(current, n.Catalog)
		}
		if n.Retired != nil {
			retired = append(retired, &n.Retired.Catalog)
		}
	}
	return append(current, retired...) // of two equal versions, old prefers the first, which has groups
}

func (s Survey) old() oldClusters { return newOldClusters(s.catalogs()) }

// Members returns the members of every catalog, outdated or not. An operator's names are looked up among them.
func (s Survey) Members() []Member { return membersOf(s.catalogs()) }

// unfinished returns the committed plan with the highest generation, or nil if there is none or it has
// been overtaken.
func (s Survey) unfinished() (r *Recovery) {
	for _, n := range s {
		if n.Committed != nil && n.Committed.Generation == s.generation() {
			r = n.Committed
		}
	}
	return r
}

func (s Survey) generation() (generation uint64) {
	for _, n := range s {
		generation = max(generation, n.generation())
	}
	return generation
}

// current returns the settings that a recovery keeps by default. They are those of an unfinished
// recovery, or else of the old cluster, or else of the first node's configuration.
func (s Survey) current() (Settings, int) {
	if r := s.unfinished(); r != nil {
		return r.Settings, r.Groups
	}
	if old := s.old(); len(old) > 0 {
		c := slices.MaxFunc(old, func(a, b *Catalog) int { return cmp.Compare(a.Generation, b.Generation) })
		return c.Settings, len(c.Groups)
	}
	return s[0].Configured.Settings, s[0].Configured.Groups
}

// safeWait returns how long the old leases can last. If no catalog has survived, it assumes that
// the old cluster had the highest MaxTTL that a node is configured with.
func (s Survey) safeWait() time.Duration {
	old := s.old()
	if len(old) == 0 {
		for _, n := range s {
			assumed := &Catalog{Settings: n.Configured.Settings}
			if n.Committed != nil {
				assumed.Wait = n.Committed.Wait
			}
			old = append(old, assumed)
		}
	}
	return old.safeWait()
}

// HasCatalog reports whether any node knows of an earlier cluster.
func (s Survey) HasCatalog() bool { return len(s.old()) > 0 }

// hasQuorums reports whether there is one cluster, most voters of each of its groups run, and no logs
// conflict.
//
// It does not ask whether the groups have leaders, because an election would then make a healthy
// cluster look lost for a moment.
func (s Survey) hasQuorums() bool {
	old := s.old()
	if len(old) != 1 || !old[0].Bootstrapped() || s.unfinished() != nil {
		return false
	}
	if slices.ContainsFunc(s, func(n NodeState) bool { return n.Conflict }) {
		return false
	}
	runs := func(r Replica) bool {
		return slices.ContainsFunc(s, func(n NodeState) bool { return n.Store == r.Store && n.running() })
	}
	for _, g := range old[0].Groups {
		if !majority(g.voters(), runs) {
			return false
		}
	}
	return true
}

// RecoveryRequest is what an operator asks for. Zero fields keep the current settings.
type RecoveryRequest struct {
	Lost           []NodeID
	Size           int
	Groups         int
	Replicas       *int
	MaxTTL         time.Duration
	Force          bool
	Wait           time.Duration
	HoldersStopped bool
}

// keeps reports whether the request asks for no other settings than the given ones.
func (req RecoveryRequest) keeps(settings Settings, groups int) bool {
	return (req.Size == 0 || req.Size == settings.Size) &&
		(req.Groups == 0 || req.Groups == groups) &&
		(req.Replicas == nil || *req.Replicas == settings.Replicas) &&
		(req.MaxTTL == 0 || req.MaxTTL == settings.MaxTTL)
}

// Waiting returns the catalog of a recovered cluster that already satisfies the request and only
// has to finish its wait, or nil. A request that is repeated at that stage must not start over.
func (s Survey) Waiting(req RecoveryRequest) *Catalog {
	if !s.hasQuorums() || req.HoldersStopped {
		return nil
	}
	c := s.old()[0]
	if c.Wait == 0 || req.Wait > c.Wait || !req.keeps(c.Settings, len(c.Groups)) {
		return nil
	}
	return c
}

// Plan returns a recovery that satisfies the request. That is the unfinished one, if it does and
// can still finish, and otherwise a new one with a higher generation. s must not be empty.
func (s Survey) Plan(req RecoveryRequest) (*Recovery, error) {
	if r := s.unfinished(); r != nil && req.keeps(r.Settings, r.Groups) && req.Wait <= r.Wait &&
		(r.HoldersStopped || !req.HoldersStopped) && r.CheckPrepare(s) == nil {
		return r, nil
	}
	used := s.generation()
	for _, n := range s {
		if n.Prepared != nil {
			used = max(used, n.Prepared.Generation)
		}
	}
	r := &Recovery{
		Lost:           slices.Compact(slices.Sorted(slices.Values(req.Lost))),
		Wait:           req.Wait,
		HoldersStopped: req.HoldersStopped,
		Force:          req.Force,
	}
	r.Settings, r.Groups = s.current()
	r.Generation = used + 1
	r.Size = cmp.Or(req.Size, r.Size)
	r.Groups = cmp.Or(req.Groups, r.Groups)
	r.MaxTTL = cmp.Or(req.MaxTTL, r.MaxTTL)
	if req.Replicas != nil {
		r.Replicas = *req.Replicas
	}
	if r.Wait == 0 && !r.HoldersStopped {
		r.Wait = s.safeWait()
	}
	if err := s.chooseMembers(r); err != nil {
		return nil, err
	}
	return r, r.CheckPrepare(s)
}

// chooseMembers sets r.Members to the old members that run, and adds other running processes up to r.Size.
func (s Survey) chooseMembers(r *Recovery) error {
	members := membersOf(s.old())
	wasMember := func(node NodeID) bool {
		return slices.ContainsFunc(members, func(m Member) bool { return m.ID == node })
	}
	for _, id := range r.Lost {
		if !wasMember(id) {
			return ErrNotMember.Errorf("node %d is named as lost, but is not a member: see `palisadectl status`", id)
		}
	}
	for _, n := range s {
		if !wasMember(n.Node) || n.Failure != "" && slices.Contains(r.Lost, n.Node) {
			continue
		}
		if other, twice := r.Member(n.Node); twice {
			return ErrConflict.Errorf("two processes run as %s, at %s and %s: stop one of them", other.Label(), other.Address, n.Address)
		}
		r.Members = append(r.Members, n.member())
	}
	for _, n := range s {
		if _, listed := r.Member(n.Node); !listed && n.Failure == "" && len(r.Members) < r.Size {
			r.Members = append(r.Members, n.member())
		}
	}
	slices.SortFunc(r.Members, compareMembers)
	return nil
}

// Includes reports whether n is one of the processes that take part in r.
func (r *Recovery) Includes(n NodeState) bool {
	m, listed := r.Member(n.Node)
	return listed && (m.Store == n.Store || n.Follows(r))
}

// CheckPrepare returns nil if a node that has taken the survey s may prepare r. An *Error is a
// refusal. After any other error, a later attempt may succeed.
func (r *Recovery) CheckPrepare(s Survey) error {
	if err := r.Validate(); err != nil {
		return err
	}
	if err := r.checkNodes(s); err != nil {
		return err
	}
	if slices.ContainsFunc(s, func(n NodeState) bool { return n.Catalog != nil && n.Catalog.Recovery == r.ID() }) {
		return nil // the bootstrap has repeated the remaining checks
	}

	old := s.old()
	if len(old) == 0 && !r.Force {
		// These processes may be new, and cut off from a cluster that works. That one would later yield to theirs.
		return ErrUnsafeChange.Errorf("no process that answers knows of a cluster: make sure that none of its members runs again, and use --force")
	}
	missing := old.missing(func(m Member) bool {
		return slices.ContainsFunc(s, func(n NodeState) bool { return r.Includes(n) && hasOrHad(n.Store, n.Retired, m.Store) })
	})
	if err := r.checkLost(s.Members(), missing); err != nil {
		return err
	}
	if safe := s.safeWait(); r.Wait < safe && !r.HoldersStopped {
		return ErrUnsafeChange.Errorf("the old leases can last %v, but the wait is %v: "+
			"leave it unset, or stop every process that may hold a lock and use --holders-stopped", safe, r.Wait)
	}
	if s.unfinished() != nil {
		// A node has left the old cluster for good, so only a recovery can bring it back. The
		// checks below would prevent that if the others still have a quorum.
		return nil
	}
	for _, n := range s {
		if n.running() && slices.Contains(r.Lost, n.Node) && !slices.Contains(missing, n.Node) {
			return ErrUnsafeChange.Errorf("%s is named as lost, but it is running with its data directory", n.member().Label())
		}
	}
	settings, groups := s.current()
	unchanged := r.Size == settings.Size && r.Groups == groups && r.Replicas == settings.Replicas && r.MaxTTL == settings.MaxTTL
	if unchanged && !r.Force && s.hasQuorums() {
		return ErrUnsafeChange.Errorf("every group has a quorum and no setting changes, so a recovery would only end all leases: " +
			"see `palisadectl status`, or use --force to recover anyway")
	}
	return nil
}

// checkNodes checks that all members of r are able to carry it out, and that no other process runs
// replicas.
func (r *Recovery) checkNodes(s Survey) error {
	settings, _ := s.current()
	for _, n := range s {
		_, listed := r.Member(n.Node)
		switch {
		case n.Follows(r) && n.Failure == "":
		case !r.Includes(n) && n.running():
			return ErrUnsafeChange.Errorf("%s is running with its data directory at %s, but is not part of the plan: stop it, or make a new plan", n.member().Label(), n.Address)
		case !r.Includes(n) && listed:
			return ErrConflict.Errorf("%s has another data directory than when the plan was made: repeat the command", n.member().Label())
		case !r.Includes(n):
		case n.Failure != "":
			return ErrConflict.Errorf("the storage of %s has failed (%s): restart its process, or name it as lost", n.member().Label(), n.Failure)
		case n.generation() >= r.Generation:
			return ErrConflict.Errorf("%s already has generation %d: repeat the command", n.member().Label(), n.generation())
		case n.Prepared != nil && n.Prepared.Generation >= r.Generation && n.Prepared.ID() != r.ID():
			return ErrConflict.Errorf("%s has prepared another recovery with generation %d: if nobody else is recovering the cluster, repeat the command", n.member().Label(), n.Prepared.Generation)
		case r.MaxTTL < n.TTL && r.MaxTTL != settings.MaxTTL:
			return ErrInvalid.Errorf("MaxTTL is %v, but %s takes its locks with a TTL of %v", r.MaxTTL, n.member().Label(), n.TTL)
		}
	}
	for _, m := range r.Members {
		if !slices.ContainsFunc(s, func(n NodeState) bool { return n.Node == m.ID }) {
			return fmt.Errorf("%s does not answer at %s", m.Label(), m.Address)
		}
	}
	return nil
}

// CheckCommit is like CheckPrepare for the second step.
//
// It repeats the checks, because the cluster may have healed since the plan was prepared. It also
// requires that every member has prepared the plan. Otherwise a command that reaches only one node
// would make that survivor discard its data, and would repair nothing.
func (r *Recovery) CheckCommit(s Survey) error {
	if err := r.CheckPrepare(s); err != nil {
		return err
	}
	for _, n := range s {
		if r.Includes(n) && !n.Follows(r) && n.Prepared.ID() != r.ID() {
			return fmt.Errorf("%s has not prepared the plan", n.member().Label())
		}
	}
	return nil
}

// Progress reports whether the cluster of a recovery has started. If so, the error is nil once it
// grants locks, and otherwise says what it waits for. It is an *Error if another recovery has
// replaced that cluster.
func (s Survey) Progress(id RecoveryID) (started bool, _ error) {
	var c *Catalog
	var behind []Member
	for _, n := range s {
		recovered := n.Catalog.Bootstrapped() && n.Catalog.Recovery == id
		if recovered && (c == nil || n.Catalog.Version > c.Version) {
			c = n.Catalog
		}
		if !recovered || n.Catalog.Wait > 0 {
			behind = append(behind, n.member())
		}
	}
	switch {
	case c == nil:
		return false, nil
	case s.generation() > c.Generation:
		return true, ErrConflict.Errorf("a recovery with generation %d has replaced this one", s.generation())
	case c.Wait > 0:
		return true, fmt.Errorf("cluster %v is running, and grants locks %v after its start", c.ID, c.Wait)
	case len(behind) > 0:
		return true, fmt.Errorf("waiting for %s to catch up", behind[0].Label())
	}
	return true, nil
}

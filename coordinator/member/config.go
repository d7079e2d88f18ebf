package member

import (
	"cmp"
	"log/slog"
	"net"
	"strings"
	"time"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/internal/bridge"
	"github.com/palisade-go/palisade/coordinator/internal/catalog"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/coordinator/internal/seeds"
	"github.com/palisade-go/palisade/coordinator/internal/setting"
	"github.com/palisade-go/palisade/internal/netstream"
	"github.com/palisade-go/palisade/transport"
)

// Defaults for [Config] and [ClientLimits].
const (
	DefaultSize                      = 3
	DefaultReplaceAfter              = catalog.DefaultReplaceAfter // 30 seconds
	DefaultGroups                    = 4
	DefaultMaxTTL                    = time.Minute
	DefaultElectionTimeout           = protocol.DefaultElectionTimeout // 1 second
	DefaultSingleNodeElectionTimeout = 100 * time.Millisecond

	DefaultMaxClientConnections = 8192
	DefaultMaxClientSessions    = 8192
	DefaultMaxClientBytes       = 64 << 20
	DefaultMaxClientWatches     = 8192
)

// Storage says whether a data directory outlives its process; see Config.Storage.
type Storage string

// The kinds of storage.
const (
	// Ephemeral is a directory that is deleted when its process is replaced, such as an emptyDir
	// volume.
	Ephemeral Storage = "ephemeral"
	// Persistent is a directory that the next process gets back, such as one on a machine's disk or
	// a persistent volume.
	Persistent Storage = "persistent"
)

// Config configures a process that can be a member. All processes of a cluster can have the same
// Config:
//
//	member.Config{
//		Dir:     dir,
//		Storage: member.Persistent,
//		Cluster: "ledger",
//		Seeds:   []string{"ledger:7400"},
//		TLS:     tls,
//	}
//
// For local development, set only Development. For other fields, the zero value selects the
// default. The [configuration reference] explains how to choose the values.
//
// Groups, Replicas, MaxTTL and Size form the bootstrap config, which must be the same on all
// members of a new cluster. Afterwards, members use the values that the cluster has stored. Only a
// recovery changes the first three; see package admin.
//
// [configuration reference]: https://github.com/palisade-go/palisade/blob/main/docs/reference/configuration.md
type Config struct {
	// Development runs a cluster of one, without a network, for a program that you restart and
	// debug on your own machine. Never set it in production: its locks exclude no other process.
	//
	// Each start uses a new directory under os.TempDir and deletes those of stopped processes, so
	// no key stays locked after a restart. Tokens follow the clock, so guards still accept the
	// writes. Every lease has a TTL of about 24 hours, and so outlasts a breakpoint. A TTL that
	// production would reject is still an error.
	//
	// Open logs a warning. It fails if Dir, Storage, Seeds, TLS, an address or a Size above 1 is
	// set. It also fails if the environment describes a deployed member, with PALISADE_DIR,
	// PALISADE_STORAGE, PALISADE_SEEDS, PALISADE_LISTEN or PALISADE_ADVERTISE.
	Development bool

	// Dir is the data directory, which should be on a local disk. Open creates it if necessary and
	// locks it. The application may keep its own files there: Palisade changes only entries whose
	// names begin with "palisade." or "palisade-". Open resolves a relative path once, so a later
	// change of the working directory has no effect. Never start a node from a copy or a backup of
	// a data directory.
	Dir string

	// Storage says whether Dir outlives the process, which decides what happens when most members
	// have lost their data. It is required with Seeds. Without them, the default is Persistent.
	//
	// With [Persistent], the cluster waits for its data to return, or for `palisadectl recover`.
	//
	// With [Ephemeral], the running processes replace the lost cluster with an empty one by
	// themselves. That ends all leases, minimum holds and detached locks. It is safe only if Seeds
	// list every running process, at most a minute late. See
	// https://github.com/palisade-go/palisade/blob/main/docs/reference/configuration.md#storage
	Storage Storage

	// Cluster is the cluster's name: 1 to 64 ASCII letters, digits, hyphens,
	// underscores and dots. A dot cannot be first, last or next to another dot.
	Cluster string

	// Seeds are the host:port addresses at which this process finds the others. A name may resolve
	// to many addresses, as that of a headless Service does. Together they must lead to every
	// process that has this configuration, ready or not, and not through a load balancer.
	//
	// The first Size processes become members, and any others spares. A spare takes locks through
	// the members, and replaces one that stops, fails or becomes unreachable. A new cluster starts
	// only when every address answers, and none of those processes has been part of a cluster.
	//
	// Without Seeds, Size must be 1, and the node does not use the network. To serve clients from a
	// single member, or to add members later, list its own address and set TLS.
	Seeds []string

	// Name identifies the process in the cluster's status and as a holder: up to 63 letters,
	// digits, '.', '_' or '-'. It need not be unique, and may change. The default is the first
	// label of the host name.
	Name string

	// ReplaceAfter is how long a member must be unreachable before a spare replaces it: at least 5
	// election timeouts. The cluster uses the highest value among its running members. The default
	// is 30 seconds, or that minimum if it is longer.
	ReplaceAfter time.Duration

	// Size is the number of members with which a new cluster starts: 1, or 3 to 63. The default
	// is 3. A size above 1 must be a multiple of Replicas. If Replicas is 0, a size above 7 must be
	// a multiple of 7. Later, admin.Resize changes it, and only a recovery returns it to 1.
	Size int

	// TLS configures mutual authentication with peers and clients. For local
	// development, transport.Insecure disables it; any process that can reach the port
	// can then impersonate a node.
	TLS transport.TLS

	// Listen is the host:port to listen on. The default is the port of Advertise, or else of the
	// first seed, on all interfaces. If Advertise is a loopback address, the default is that
	// address.
	Listen string

	// Advertise is the host:port that this member gives to its peers and clients. The default is
	// Listen if that has a host, or else the seed's address at which the process reaches itself, or
	// else its local address towards another process. Set it if none of these works, for example
	// behind NAT. The default follows a change of the IP address only after a restart.
	Advertise string

	// Groups is the number of Raft groups that keys are sharded over, from 1 to
	// 32. Groups apply their logs in parallel, and can be stored on different members.
	// The default is 4.
	Groups int

	// Replicas is the number of members that store each group: 3, 5 or 7. A group tolerates the
	// failure of fewer than half of them. The members form disjoint sets of this size, and each set
	// stores its share of the groups. The default, 0, uses every member, up to 7.
	Replicas int

	// Zone names the failure domain of this process, such as its machine, rack or availability
	// zone: up to 253 letters, digits, '.', '_' or '-'. The cluster divides the members of each
	// zone evenly among the sets that store the groups. If the loss of one zone would stop a group,
	// admin.Describe warns, and a spare in a zone without a member takes over. Zone may change at a
	// restart. A member without one, the default, counts as a zone of its own.
	Zone string

	// MaxTTL is the longest that the TTL and the lock-delay of a request may be together, up to 24
	// hours. Leases are renewed, so it does not limit how long a lock is held. The default is 1
	// minute.
	//
	// Set it before the first start, because raising it later ends all leases. Before you lower it,
	// end the leases that have a longer TTL. See
	// https://github.com/palisade-go/palisade/blob/main/docs/reference/configuration.md#maximum-ttl
	MaxTTL time.Duration

	// TTL is the time to live of leases acquired without WithTTL, from
	// 4 × ElectionTimeout to MaxTTL. The default is 15 seconds.
	TTL time.Duration

	// ElectionTimeout sets how soon the members replace a leader that has stopped responding.
	// Shorter values use more CPU and can cause needless elections on slow disks.
	//
	// While goroutines wait long for a CPU, the timeout is extended to five such waits. So are the
	// limits of the calls that wait some election timeouts for a response, such as TryAcquire.
	//
	// It must be a multiple of 50 ms from 100 ms to 1 minute, and the same on all members. The
	// default is 1 second. See:
	//
	//	https://github.com/palisade-go/palisade/blob/main/docs/reference/configuration.md#election-timeout
	ElectionTimeout time.Duration

	// Limits bounds the size and number of requests.
	Limits coordinator.Limits

	// ClientLimits bounds the resources that clients can use on the members.
	ClientLimits ClientLimits

	// PolicyFile is the path of a JSON file, of at most 1 MiB, that restricts clients by the name
	// in their certificates. Give all processes the same contents. Without it, any client may use
	// any key. Members and admins are never restricted, and with transport.Insecure every client is
	// an admin.
	//
	//	{"tenants": {
	//		"billing": {"lock": ["billing/"], "read": ["shared/"], "max_ttl": "30s"},
	//		"reports": {"lock": [""], "max_min_hold": "1h", "max_waiters": 100, "max_rate": 500},
	//		"*":       {"deny": true}
	//	}}
	//
	// A tenant may use only the keys with a listed prefix. "*" applies to all tenants without an
	// entry, and a file without it is invalid. For each field, see
	// https://github.com/palisade-go/palisade/blob/main/docs/operations/sharing.md#policies
	//
	// The member reads the file every second. If it is missing, empty or invalid, the member keeps
	// the last valid policies. If there were none since Open, it serves no clients other than
	// admins, but still votes and takes its own locks. Open does not fail, but Coordinator.Ready
	// does, which stops a rollout. Logger gets the cause, and admin.Describe has a warning.
	PolicyFile string

	// Logger receives log records from Raft, storage and the transport. While the node
	// is not both ready and available after its start, Logger gets a warning with the cause: after
	// 3 seconds, or 10 if all peers are reachable, and eventually once a minute.
	//
	// If Logger is nil, warnings and errors go to slog.Default(). To disable logging, use
	// slog.New(slog.DiscardHandler).
	//
	// The handler runs on a dedicated goroutine, so it cannot stall the node. If
	// it falls 1,024 records behind, further records are dropped and counted in
	// Status.DroppedLogRecords. Close waits up to 1 second for pending records.
	Logger *slog.Logger

	// Observers receive events about requests, leases and groups. Packages logs,
	// metrics, tracing and dashboard provide implementations, and package observe
	// installs the usual ones in one call.
	Observers []coordinator.Observer
}

// ClientLimits protects members from their clients. Use the same values on all
// members. Zero fields select the defaults.
//
// With the defaults, clients can make a member use about 900 MiB. The reference on [memory] has the
// formula, and explains how to set GOMEMLIMIT.
//
// [memory]: https://github.com/palisade-go/palisade/blob/main/docs/reference/clusters.md#memory
type ClientLimits struct {
	// MaxConnections limits the client connections of this member. Each client makes
	// at most one to each member. Clients of one tenant can together use at most half of the
	// capacity that other tenants are not using, and a sixteenth always remains for admins.
	// The default is 8,192.
	//
	// The value is capped at a third of the process's open file limit (RLIMIT_NOFILE).
	MaxConnections int

	// MaxSessions limits the number of clients that hold or wait for locks in one group. Clients
	// of one tenant can together use at most half of the capacity that other tenants are not
	// using. Requests from further clients fail with ErrLimitExceeded. The default is 8,192, which
	// allows 4,096 clients of one tenant.
	//
	// If ordinary clients use all of MaxSessions or MaxBytes, admins can use another sixteenth.
	MaxSessions int

	// MaxBytes limits the memory for the leases and waiters of all clients, and for the minimum
	// holds and lock-delays that outlast their leases. It is divided equally among the groups, so
	// keys with one hash tag can use only their group's part. Clients of one tenant can
	// together use at most half of the capacity that other tenants are not using. Further requests
	// fail with ErrLimitExceeded.
	//
	// The minimum holds, lock-delays and detached locks that members leave have a separate limit of
	// the same size, which members share by the same rule.
	//
	// The default is 64 MiB, which allows one tenant about 80,000 leases with short keys. See:
	//
	//	https://github.com/palisade-go/palisade/blob/main/docs/reference/configuration.md#size-of-a-request
	MaxBytes int

	// MaxWatches limits the watches of clients on this member. Each takes about 10 KiB. Clients
	// of one tenant can together use at most half of the capacity that other tenants are not
	// using, and a sixteenth always remains for admins. A further Watch ends with ErrLimitExceeded.
	// The default is 8,192, which allows 4,096 watches of one tenant.
	MaxWatches int
}

const (
	electionTimeoutStep = 50 * time.Millisecond

	// Placeholders for the cluster name and address when Seeds is empty. They are
	// stored in the data directory.
	singleNodeCluster = "single"
	singleNodeAddress = "single:1"
)

// withDefaults copies the strings and slices of c, and fills in the defaults.
func (c Config) withDefaults() Config {
	for _, s := range []*string{
		&c.Dir, &c.Cluster, &c.Name, &c.Listen, &c.Advertise, &c.Zone, &c.PolicyFile,
		&c.TLS.CAFile, &c.TLS.CertFile, &c.TLS.KeyFile,
	} {
		*s = strings.Clone(*s)
	}
	c.Seeds = bridge.CloneStrings(c.Seeds)
	if c.hasSeeds() {
		c.ElectionTimeout = c.networkedElectionTimeout()
		c.Listen = cmp.Or(c.Listen, c.defaultListen())
		if _, err := seeds.ParsePeerAddress(c.Listen); err == nil {
			c.Advertise = cmp.Or(c.Advertise, c.Listen)
		}
	} else {
		c.Cluster = cmp.Or(c.Cluster, singleNodeCluster)
		c.ElectionTimeout = cmp.Or(c.ElectionTimeout, DefaultSingleNodeElectionTimeout)
	}
	if c.Development {
		c.Size = cmp.Or(c.Size, 1)
	}
	c.Size = cmp.Or(c.Size, DefaultSize)
	c.Name = cmp.Or(c.Name, defaultName())
	c.ReplaceAfter = cmp.Or(c.ReplaceAfter, max(DefaultReplaceAfter, catalog.ReplaceElections*c.ElectionTimeout))
	if addr, err := seeds.ParsePeerAddress(c.Advertise); err == nil {
		c.Advertise = addr.String() // without brackets around an IPv4 address
	}
	c.MaxTTL = cmp.Or(c.MaxTTL, DefaultMaxTTL)
	c.Groups = cmp.Or(c.Groups, DefaultGroups)
	c.ClientLimits.MaxConnections = cmp.Or(c.ClientLimits.MaxConnections, DefaultMaxClientConnections)
	c.ClientLimits.MaxSessions = cmp.Or(c.ClientLimits.MaxSessions, DefaultMaxClientSessions)
	c.ClientLimits.MaxBytes = cmp.Or(c.ClientLimits.MaxBytes, DefaultMaxClientBytes)
	c.ClientLimits.MaxWatches = cmp.Or(c.ClientLimits.MaxWatches, DefaultMaxClientWatches)
	return c
}

// networkedElectionTimeout returns the election timeout that c would have with seeds. Defaults must
// not be applied yet.
//
// It sets the shortest TTL even without seeds. Otherwise a program that asks for a TTL of one
// second would work on a single node during development, and fail in production.
func (c Config) networkedElectionTimeout() time.Duration {
	return cmp.Or(c.ElectionTimeout, DefaultElectionTimeout)
}

func (c Config) hasSeeds() bool { return len(c.Seeds) > 0 }

// defaultName returns the first label of the host name, or "unnamed" if that is not a valid name.
func defaultName() string {
	host, err := hostname()
	name, _, _ := strings.Cut(host, ".")
	if err != nil || name == "" || catalog.CheckName(name) != nil {
		return "unnamed"
	}
	return name
}

// defaultListen returns "" if the address that it takes the port from is malformed. c must have
// seeds.
func (c Config) defaultListen() string {
	host, port, err := net.SplitHostPort(cmp.Or(c.Advertise, c.Seeds[0]))
	switch {
	case err != nil:
		return ""
	case c.Advertise != "" && net.ParseIP(host).IsLoopback():
		return net.JoinHostPort(host, port)
	}
	return ":" + port
}

// common returns the fields that coordinator.ClientConfig also has.
func (c Config) common() coordinator.ClientConfig {
	return coordinator.ClientConfig{
		Cluster:   c.Cluster,
		TLS:       c.TLS,
		TTL:       c.TTL,
		Limits:    c.Limits,
		Logger:    c.Logger,
		Observers: c.Observers,
	}
}

// validate returns every problem in the fields that coordinator.ClientConfig lacks. Defaults
// must already be applied.
func (c Config) validate() []error {
	var check setting.Checker
	c.check(&check)
	return check.Problems
}

// check is like validate, but adds the problems to a Checker.
func (c Config) check(check *setting.Checker) {
	if c.Dir == "" && !c.Development {
		check.Addf("%v is missing: set it to a directory on a local disk, or on your own machine set only %v to true", setting.Dir, setting.Development)
	}
	switch {
	case c.Development:
		c.checkDevelopment(check)
	case c.hasSeeds():
		c.checkNetwork(check)
	default:
		c.checkNoNetwork(check)
	}
	c.checkBootstrap(check)
	switch {
	case c.Storage == "" && c.hasSeeds():
		check.Addf("%v is missing: set it to %q if the data directory is deleted when the process is replaced, and otherwise to %q", setting.Storage, Ephemeral, Persistent)
	case c.Storage != "" && c.Storage != Ephemeral && c.Storage != Persistent:
		check.Addf("%v is %.32q: must be %q or %q", setting.Storage, c.Storage, Ephemeral, Persistent)
	}
	if err := catalog.CheckName(c.Name); err != nil {
		check.Addf("%v is %v", setting.Name, err)
	}
	if shortest := catalog.ReplaceElections * c.ElectionTimeout; c.ReplaceAfter < shortest {
		check.Addf("%v is %v: must be at least %v (%d election timeouts)", setting.ReplaceAfter, c.ReplaceAfter, shortest, catalog.ReplaceElections)
	}
	if err := catalog.CheckZone(c.Zone); err != nil {
		check.Addf("%v is %v", setting.Zone, err)
	}
	if d := c.ElectionTimeout; d < protocol.MinElectionTimeout || d > protocol.MaxElectionTimeout || d%electionTimeoutStep != 0 {
		check.Addf("%v is %v: must be %v to %v in steps of %v",
			setting.ElectionTimeout, d, protocol.MinElectionTimeout, protocol.MaxElectionTimeout, electionTimeoutStep)
	}
	check.Positive(setting.MaxClientConnections, c.ClientLimits.MaxConnections)
	check.Positive(setting.MaxClientSessions, c.ClientLimits.MaxSessions)
	check.Positive(setting.MaxClientBytes, c.ClientLimits.MaxBytes)
	check.Positive(setting.MaxClientWatches, c.ClientLimits.MaxWatches)
	needsTLS := c.hasSeeds() || c.TLS != (transport.TLS{})
	if needsTLS && check.Known(setting.Cert, setting.Cluster) {
		check.AddTLS(netstream.CheckMemberTLS(c.TLS, c.Cluster))
	}
}

// checkNetwork checks the addresses of a node that has seeds.
func (c Config) checkNetwork(check *setting.Checker) {
	for i, seed := range c.Seeds {
		if _, err := seeds.ParsePeerAddress(seed); err != nil {
			check.Addf("%v[%d]: address %.64q: %w", setting.MemberSeeds, i, seed, err)
		}
	}
	if _, err := seeds.ParsePeerAddress(c.Advertise); err != nil && c.Advertise != "" {
		check.Addf("%v: address %.64q: %w", setting.Advertise, c.Advertise, err)
	}
	// The default comes from an address that was checked above.
	if _, err := seeds.ParseAddress(c.Listen); err != nil && c.Listen != c.defaultListen() {
		check.Addf("%v: address %.64q: %w", setting.Listen, c.Listen, err)
	}
}

// checkNoNetwork checks that a node without seeds is meant to run alone.
func (c Config) checkNoNetwork(check *setting.Checker) {
	switch {
	case c.Size != 1:
		check.Addf("%v is missing: set it to the addresses of all processes, or set %v to 1 to run alone", setting.MemberSeeds, setting.Size)
	case c.Listen != "":
		check.Addf("%v is %s, but a single node has no network unless %v and TLS are set", setting.Listen, c.Listen, setting.MemberSeeds)
	case c.Advertise != "":
		check.Addf("%v is %s, but a single node has no network unless %v and TLS are set", setting.Advertise, c.Advertise, setting.MemberSeeds)
	}
}

func (c Config) checkBootstrap(check *setting.Checker) {
	if !catalog.ValidSize(c.Size) {
		check.Addf("%v is %d: must be 1, or 3 to %d", setting.Size, c.Size, catalog.MaxMembers)
	}
	if c.Groups < 1 || c.Groups > protocol.MaxGroups {
		check.Addf("%v is %d: must be 1 to %d", setting.Groups, c.Groups, protocol.MaxGroups)
	}
	if !catalog.ValidReplicas(c.Replicas) {
		check.Addf("%v is %d: must be 3, 5 or 7, or 0 for every member", setting.Replicas, c.Replicas)
	}
	if catalog.ValidSize(c.Size) && catalog.ValidReplicas(c.Replicas) {
		if err := catalog.CheckMultiple(c.Size, c.Replicas); err != nil {
			check.Addf("%v is %d: %v, or change %v", setting.Size, c.Size, err, setting.Replicas)
		}
	}
	if c.MaxTTL < 0 || c.MaxTTL > protocol.MaxTTL {
		check.Addf("%v is %v: must be positive and at most %v", setting.MaxTTL, c.MaxTTL, protocol.MaxTTL)
	}
}

// bootstrap returns the bootstrap config in canonical form.
func (c Config) bootstrap() catalog.Bootstrap {
	settings := catalog.Settings{Size: c.Size, Replicas: c.Replicas, MaxTTL: c.MaxTTL}
	return catalog.Bootstrap{Settings: settings, Groups: c.Groups}
}

// MaxCloseDuration returns an upper bound on the duration of Coordinator.Close: 3 election timeouts
// plus 31 seconds, and with Seeds another 10 election timeouts for the handover. The bound holds
// even if the disk is full or stalled. If no lease is held, Close normally takes well under a
// second.
//
// Use it to choose a supervisor's kill timeout. In Kubernetes:
//
//	terminationGracePeriodSeconds > preStop + max(longest job, start of a successor) + MaxCloseDuration
func (c Config) MaxCloseDuration() time.Duration {
	c = c.withDefaults()
	const margin = time.Second // for Close to return after its timeout
	var handover time.Duration
	if c.hasSeeds() {
		handover = bridge.HandoverElections * c.ElectionTimeout
	}
	return bridge.DrainTimeout + handover + bridge.StopTimeout(c.ElectionTimeout) + bridge.FlushTimeout + margin
}

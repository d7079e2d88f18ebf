package driver

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"github.com/palisade-go/palisade/bench/loadgen"
	"github.com/palisade-go/palisade/bench/process"
)

// This file benchmarks the standard lock recipe on three ZooKeeper
// servers. It uses the Debian package's defaults, which sync every write. Workers
// run in the benchmark process, each with its own session.

// ZooKeeper starts ZooKeeper ensembles.
type ZooKeeper struct{}

// Name implements Driver.
func (ZooKeeper) Name() string { return "zookeeper" }

// Version implements Driver. It parses the name of the versioned JAR.
func (ZooKeeper) Version() string {
	links, err := filepath.Glob(strings.TrimSuffix(zkJar, ".jar") + "-[0-9]*.jar")
	if err != nil || len(links) == 0 {
		return "unknown"
	}
	name := strings.TrimSuffix(filepath.Base(links[0]), ".jar")
	return strings.TrimPrefix(name, "zookeeper-")
}

// Missing implements Driver.
func (ZooKeeper) Missing() string {
	if _, err := os.Stat(zkJar); err != nil {
		return "not installed (apt-get install --no-install-recommends zookeeper)"
	}
	if _, err := exec.LookPath("java"); err != nil {
		return "Java is not installed (apt-get install --no-install-recommends default-jre-headless)"
	}
	return ""
}

type zkCluster struct {
	dir     string
	ports   *process.Ports // client ports, then quorum ports, then election ports
	servers [Members]*process.Process
	pools   [Members]*loadgen.Pool
}

// Open implements Driver.
func (ZooKeeper) Open(ctx context.Context, s Config) (Cluster, error) {
	ports, err := process.ReservePorts(3 * Members)
	if err != nil {
		return nil, err
	}
	dir, err := filepath.Abs(s.Dir)
	if err != nil {
		return nil, err
	}
	c := &zkCluster{dir: dir, ports: ports}
	if err := c.open(ctx); err != nil {
		return nil, errors.Join(err, c.Close())
	}
	return c, nil
}

func (c *zkCluster) open(ctx context.Context) error {
	for i := range c.servers {
		if err := c.start(i); err != nil {
			return err
		}
	}
	for i := range c.servers {
		if err := c.waitReady(ctx, i); err != nil {
			return err
		}
		address := c.ports.Address(i)
		c.pools[i] = loadgen.NewPool(func(ctx context.Context) (loadgen.Locker, error) { return dialZooKeeper(ctx, address, TTL) })
	}
	return c.warmUp(ctx)
}

// The load that lets the JVMs compile their hot paths.
const (
	zkWarmupWorkers = 16
	zkWarmupTime    = 8 * time.Second
)

// warmUp runs pairs on all servers and then closes their sessions. The turns of a lone worker
// are so few and short that they would otherwise measure interpreted code, and the compiler
// would run during the turns of other systems.
func (c *zkCluster) warmUp(ctx context.Context) error {
	next := 0
	pool := loadgen.NewPool(func(ctx context.Context) (loadgen.Locker, error) {
		next++
		return dialZooKeeper(ctx, c.ports.Address(next%Members), TTL)
	})
	_, err := pool.Run(ctx, loadgen.Plan{Workers: zkWarmupWorkers, Prefix: "warmup", Duration: zkWarmupTime})
	return errors.Join(err, pool.Close())
}

// Pools implements Cluster.
func (c *zkCluster) Pools() []Pool { return LocalPools(c.pools[:]) }

// PIDs implements Cluster.
func (c *zkCluster) PIDs() []int { return process.PIDs(c.servers[:]) }

// Close implements Cluster.
func (c *zkCluster) Close() error {
	defer c.ports.Free()
	return errors.Join(loadgen.CloseAll(c.pools[:]), process.StopAll(c.servers[:], syscall.SIGTERM))
}

// Leader implements LeaderKiller. All keys have the same leader.
func (c *zkCluster) Leader(ctx context.Context, _ string) (int, error) {
	for i := range c.servers {
		if c.mode(ctx, i) == "leader" {
			return i, nil
		}
	}
	return 0, errors.New("no leader")
}

// Kill implements LeaderKiller.
func (c *zkCluster) Kill(i int) error { return c.servers[i].Kill() }

// RestartMember implements LeaderKiller.
func (c *zkCluster) RestartMember(ctx context.Context, i int) error {
	if err := c.start(i); err != nil {
		return err
	}
	return c.waitReady(ctx, i)
}

// Hold implements HolderStarter.
func (c *zkCluster) Hold(ctx context.Context, key string, ttl time.Duration) (Holder, error) {
	leader, err := c.Leader(ctx, key)
	if err != nil {
		return nil, fmt.Errorf("find a follower: %w", err)
	}
	follower := (leader + 1) % Members
	lock := HolderArgs{System: ZooKeeper{}.Name(), Address: c.ports.Address(follower), Key: key, TTL: ttl}
	return startHolder(ctx, c.dir, lock, c.pools[(follower+1)%Members])
}

// zkJar is the server's location in the Debian package.
const zkJar = "/usr/share/java/zookeeper.jar"

// zkSettings is the package's sample configuration, without the per-host connection
// limit and the admin server.
const zkSettings = `tickTime=2000
initLimit=10
syncLimit=5
dataDir=%s
clientPort=%d
clientPortAddress=127.0.0.1
maxClientCnxns=0
admin.enableServer=false
4lw.commands.whitelist=srvr
`

const (
	zkStatusTimeout = 2 * time.Second
	zkPollInterval  = 100 * time.Millisecond
)

// start writes the configuration of server i and starts it.
func (c *zkCluster) start(i int) error {
	name := fmt.Sprintf("server%d", i+1)
	dir := filepath.Join(c.dir, name)
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return err
	}
	var text strings.Builder
	fmt.Fprintf(&text, zkSettings, dir, c.clientPort(i))
	for j := range Members {
		fmt.Fprintf(&text, "server.%d=127.0.0.1:%d:%d\n", j+1, c.ports.Port(Members+j), c.ports.Port(2*Members+j))
	}
	config := filepath.Join(c.dir, name+".cfg")
	err := errors.Join(
		os.WriteFile(config, []byte(text.String()), 0o644),
		os.WriteFile(filepath.Join(dir, "myid"), []byte(fmt.Sprintln(i+1)), 0o644),
	)
	if err != nil {
		return err
	}
	c.servers[i], err = process.Start(c.dir, name, exec.Command("java", "-Xmx1g", "-cp", zkJar,
		"org.apache.zookeeper.server.quorum.QuorumPeerMain", config))
	return err
}

func (c *zkCluster) clientPort(i int) int { return c.ports.Port(i) }

// mode returns "leader" or "follower" for server i, or "" if it is not ready.
func (c *zkCluster) mode(ctx context.Context, i int) string {
	ctx, cancel := context.WithTimeout(ctx, zkStatusTimeout)
	defer cancel()
	conn, err := (&net.Dialer{}).DialContext(ctx, "tcp", c.ports.Address(i))
	if err != nil {
		return ""
	}
	defer conn.Close()
	if deadline, ok := ctx.Deadline(); ok {
		_ = conn.SetDeadline(deadline)
	}
	if _, err := io.WriteString(conn, "srvr"); err != nil {
		return ""
	}
	for lines := bufio.NewScanner(conn); lines.Scan(); {
		if mode, found := strings.CutPrefix(lines.Text(), "Mode: "); found {
			return mode
		}
	}
	return ""
}

func (c *zkCluster) waitReady(ctx context.Context, i int) error {
	ticker := time.NewTicker(zkPollInterval)
	defer ticker.Stop()
	for c.mode(ctx, i) == "" {
		select {
		case <-ticker.C:
		case <-c.servers[i].Exited():
			return fmt.Errorf("server %d exited: %w", i+1, c.servers[i].OutputError())
		case <-ctx.Done():
			return fmt.Errorf("server %d not ready: %w", i+1, context.Cause(ctx))
		}
	}
	return nil
}

// Package zookeeper benchmarks the standard lock recipe on three ZooKeeper
// servers. It uses the Debian package's defaults, which sync every write. Workers
// run in the benchmark process, each with its own session.
package zookeeper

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

	"github.com/palisade-go/palisade/bench/driver"
	"github.com/palisade-go/palisade/bench/driver/holder"
	"github.com/palisade-go/palisade/bench/loadgen"
	"github.com/palisade-go/palisade/bench/process"
)

// Driver starts ZooKeeper ensembles.
type Driver struct{}

// Name implements driver.Driver.
func (Driver) Name() string { return "zookeeper" }

// Version implements driver.Driver. It parses the name of the versioned JAR.
func (Driver) Version() string {
	links, err := filepath.Glob(strings.TrimSuffix(jar, ".jar") + "-[0-9]*.jar")
	if err != nil || len(links) == 0 {
		return "unknown"
	}
	name := strings.TrimSuffix(filepath.Base(links[0]), ".jar")
	return strings.TrimPrefix(name, "zookeeper-")
}

// Missing implements driver.Driver.
func (Driver) Missing() string {
	if _, err := os.Stat(jar); err != nil {
		return "not installed (apt-get install --no-install-recommends zookeeper)"
	}
	if _, err := exec.LookPath("java"); err != nil {
		return "Java is not installed (apt-get install --no-install-recommends default-jre-headless)"
	}
	return ""
}

type cluster struct {
	dir     string
	ports   *process.Ports // client ports, then quorum ports, then election ports
	servers [driver.Members]*process.Process
	pools   [driver.Members]*loadgen.Pool
}

// Open implements driver.Driver.
func (Driver) Open(ctx context.Context, s driver.Config) (driver.Cluster, error) {
	ports, err := process.ReservePorts(3 * driver.Members)
	if err != nil {
		return nil, err
	}
	dir, err := filepath.Abs(s.Dir)
	if err != nil {
		return nil, err
	}
	c := &cluster{dir: dir, ports: ports}
	if err := c.open(ctx); err != nil {
		return nil, errors.Join(err, c.Close())
	}
	return c, nil
}

func (c *cluster) open(ctx context.Context) error {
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
		c.pools[i] = loadgen.NewPool(func(ctx context.Context) (loadgen.Locker, error) { return Dial(ctx, address, driver.TTL) })
	}
	return c.warmUp(ctx)
}

// The load that lets the JVMs compile their hot paths.
const (
	warmupWorkers = 16
	warmupTime    = 8 * time.Second
)

// warmUp runs pairs on all servers and then closes their sessions. The turns of a lone worker
// are so few and short that they would otherwise measure interpreted code, and the compiler
// would run during the turns of other systems.
func (c *cluster) warmUp(ctx context.Context) error {
	next := 0
	pool := loadgen.NewPool(func(ctx context.Context) (loadgen.Locker, error) {
		next++
		return Dial(ctx, c.ports.Address(next%driver.Members), driver.TTL)
	})
	_, err := pool.Run(ctx, loadgen.Plan{Workers: warmupWorkers, Prefix: "warmup", Duration: warmupTime})
	return errors.Join(err, pool.Close())
}

// Pools implements driver.Cluster.
func (c *cluster) Pools() []driver.Pool { return driver.LocalPools(c.pools[:]) }

// PIDs implements driver.Cluster.
func (c *cluster) PIDs() []int { return process.PIDs(c.servers[:]) }

// Close implements driver.Cluster.
func (c *cluster) Close() error {
	defer c.ports.Free()
	return errors.Join(loadgen.CloseAll(c.pools[:]), process.StopAll(c.servers[:], syscall.SIGTERM))
}

// Leader implements driver.LeaderKiller. All keys have the same leader.
func (c *cluster) Leader(ctx context.Context, _ string) (int, error) {
	for i := range c.servers {
		if c.mode(ctx, i) == "leader" {
			return i, nil
		}
	}
	return 0, errors.New("no leader")
}

// Kill implements driver.LeaderKiller.
func (c *cluster) Kill(i int) error { return c.servers[i].Kill() }

// RestartMember implements driver.LeaderKiller.
func (c *cluster) RestartMember(ctx context.Context, i int) error {
	if err := c.start(i); err != nil {
		return err
	}
	return c.waitReady(ctx, i)
}

// Hold implements driver.HolderStarter.
func (c *cluster) Hold(ctx context.Context, key string, ttl time.Duration) (driver.Holder, error) {
	leader, err := c.Leader(ctx, key)
	if err != nil {
		return nil, fmt.Errorf("find a follower: %w", err)
	}
	follower := (leader + 1) % driver.Members
	lock := holder.Lock{System: Driver{}.Name(), Address: c.ports.Address(follower), Key: key, TTL: ttl}
	return holder.Start(ctx, c.dir, lock, c.pools[(follower+1)%driver.Members])
}

// jar is the server's location in the Debian package.
const jar = "/usr/share/java/zookeeper.jar"

// settings is the package's sample configuration, without the per-host connection
// limit and the admin server.
const settings = `tickTime=2000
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
	statusTimeout = 2 * time.Second
	pollInterval  = 100 * time.Millisecond
)

// start writes the configuration of server i and starts it.
func (c *cluster) start(i int) error {
	name := fmt.Sprintf("server%d", i+1)
	dir := filepath.Join(c.dir, name)
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return err
	}
	text := fmt.Sprintf(settings, dir, c.clientPort(i))
	for j := range driver.Members {
		text += fmt.Sprintf("server.%d=127.0.0.1:%d:%d\n", j+1, c.ports.Port(driver.Members+j), c.ports.Port(2*driver.Members+j))
	}
	config := filepath.Join(c.dir, name+".cfg")
	err := errors.Join(
		os.WriteFile(config, []byte(text), 0o644),
		os.WriteFile(filepath.Join(dir, "myid"), []byte(fmt.Sprintln(i+1)), 0o644),
	)
	if err != nil {
		return err
	}
	c.servers[i], err = process.Start(c.dir, name, exec.Command("java", "-Xmx1g", "-cp", jar,
		"org.apache.zookeeper.server.quorum.QuorumPeerMain", config))
	return err
}

func (c *cluster) clientPort(i int) int { return c.ports.Port(i) }

// mode returns "leader" or "follower" for server i, or "" if it is not ready.
func (c *cluster) mode(ctx context.Context, i int) string {
	ctx, cancel := context.WithTimeout(ctx, statusTimeout)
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

func (c *cluster) waitReady(ctx context.Context, i int) error {
	ticker := time.NewTicker(pollInterval)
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

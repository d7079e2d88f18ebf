package main

import (
	"errors"
	"flag"
	"fmt"
	"log/slog"
	"math"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/member"
	"github.com/palisade-go/palisade/transport"
)

type config struct {
	node         member.Config
	seeds        []string // if set, the process is a client
	key          string
	httpAddr     string
	step         time.Duration
	drainTimeout time.Duration
}

// parseConfig parses the command line. In a StatefulSet, the node ID and peers
// follow from hostname, -service and -initial. Elsewhere, -node and -peers set them.
// A client needs only -seeds. The bootstrap settings come from the environment;
// see manifests/configmap.yaml.
func parseConfig(args []string, hostname string) (config, error) {
	cfg := config{node: member.Config{Logger: slog.Default()}}
	flags := flag.NewFlagSet("kubernetes", flag.ContinueOnError)
	flags.StringVar(&cfg.node.Dir, "dir", "", "data `directory` on the node's persistent volume")
	flags.StringVar(&cfg.node.Cluster, "cluster", "billing", "cluster `name`; must match the certificates")
	flags.StringVar(&cfg.key, "key", "report", "lock `key` to hold while working")
	flags.StringVar(&cfg.httpAddr, "http", ":8080", "listen `address` for /livez and /readyz")
	flags.DurationVar(&cfg.step, "step", time.Second, "duration of one simulated work step")
	flags.DurationVar(&cfg.drainTimeout, "drain", 20*time.Second, "time allowed to finish the current step after SIGTERM")
	tlsDir := flags.String("tls", "", "`directory` containing ca.pem and either member.{pem,key} or client.{pem,key}")
	insecure := flags.Bool("insecure", false, "disable TLS, which lets any client impersonate a node")
	service := flags.String("service", "", "`name` of the StatefulSet's headless Service")
	initial := flags.Int("initial", 3, "`number` of pods that bootstrap the cluster")
	port := flags.Uint("port", 7400, "`port` for Raft and clients")
	id := flags.Uint64("node", 0, "node `ID`, used with -peers")
	peers := flags.String("peers", "", "this node and its peers as `id=host:port,...`; replaces -service")
	seeds := flags.String("seeds", "", "run as a client of the members at `host:port,...`")
	err := flags.Parse(args)
	if err != nil {
		return config{}, err
	}

	switch {
	case flags.NArg() > 0:
		err = fmt.Errorf("unexpected argument %q", flags.Arg(0))
	case (*tlsDir != "") == *insecure:
		err = errors.New("exactly one of -tls and -insecure is required")
	case *seeds != "" && *service == "" && *peers == "":
		cfg.seeds = strings.Split(*seeds, ",")
	case *seeds != "", (*service != "") == (*peers != ""):
		err = errors.New("exactly one of -service, -peers and -seeds is required")
	case *port > math.MaxUint16:
		err = fmt.Errorf("-port %d is out of range", *port)
	case *service != "":
		dash := strings.LastIndexByte(hostname, '-')
		var ordinal int
		ordinal, err = strconv.Atoi(hostname[dash+1:])
		cfg.node.NodeID = coordinator.NodeID(ordinal + 1)
		cfg.node.Peers = map[coordinator.NodeID]string{}
		for i := range max(*initial, ordinal+1) {
			cfg.node.Peers[coordinator.NodeID(i+1)] = fmt.Sprintf("%s%d.%s:%d", hostname[:dash+1], i, *service, *port)
		}
		cfg.node.Join = int(cfg.node.NodeID) > *initial // a later pod never bootstraps
	default:
		cfg.node.NodeID = coordinator.NodeID(*id)
		cfg.node.Peers, err = parsePeers(*peers)
	}
	if err != nil {
		return config{}, err
	}

	name := "member" // all members share one certificate
	if cfg.seeds != nil {
		name = "client"
	}
	// The node reloads these files, so certificates can be rotated without a restart.
	cfg.node.TLS = transport.TLS{
		CAFile:   filepath.Join(*tlsDir, "ca.pem"),
		CertFile: filepath.Join(*tlsDir, name+".pem"),
		KeyFile:  filepath.Join(*tlsDir, name+".key"),
	}
	if *insecure {
		cfg.node.TLS = transport.Insecure
	}
	if maxTTL := os.Getenv("PALISADE_MAX_TTL"); maxTTL != "" {
		cfg.node.MaxTTL, err = time.ParseDuration(maxTTL)
	}
	return cfg, err
}

func parsePeers(list string) (map[coordinator.NodeID]string, error) {
	peers := map[coordinator.NodeID]string{}
	for peer := range strings.SplitSeq(list, ",") {
		id, addr, _ := strings.Cut(peer, "=")
		n, err := strconv.ParseUint(id, 10, 64)
		if err != nil || addr == "" {
			return nil, fmt.Errorf("-peers: %q is not id=host:port", peer)
		}
		peers[coordinator.NodeID(n)] = addr
	}
	return peers, nil
}

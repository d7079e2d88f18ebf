// Command observed runs three nodes and two clients under a synthetic load, and serves
// the nodes' dashboards and Prometheus metrics until it is interrupted.
package main

import (
	"context"
	"flag"
	"fmt"
	"log"
	"log/slog"
	"net"
	"net/http"
	"os"
	"os/signal"
	"path/filepath"
	"syscall"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promhttp"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/dashboard"
	"github.com/palisade-go/palisade/coordinator/logs"
	"github.com/palisade-go/palisade/coordinator/member"
	"github.com/palisade-go/palisade/coordinator/metrics"
	"github.com/palisade-go/palisade/examples/internal/runner"
	"github.com/palisade-go/palisade/transport"
)

func main() {
	listen := flag.String("listen", "127.0.0.1:8080", "HTTP listen `address`")
	duration := flag.Duration("for", 0, "exit after this long (default: run until interrupted)")
	breakAfter := flag.Duration("break", 0, "stop nodes 2 and 3 after this long to show a loss of quorum")
	flag.Parse()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	if *duration > 0 {
		time.AfterFunc(*duration, stop)
	}

	listener, err := net.Listen("tcp", *listen)
	if err != nil {
		log.Fatal(err)
	}
	mux := http.NewServeMux()
	server := &http.Server{Handler: mux, ReadHeaderTimeout: 10 * time.Second}
	go func() { log.Fatal(server.Serve(listener)) }()
	fmt.Printf("dashboard: http://%s/node/1/ (also /node/2/ and /node/3/)\n", listener.Addr())
	fmt.Printf("metrics:   http://%s/metrics\n", listener.Addr())
	fmt.Println("The load deliberately loses leases, so expect warnings.")

	if err := run(ctx, mux, slog.Default(), *breakAfter); err != nil {
		log.Fatal(err)
	}
}

// run starts the cluster, registers its handlers on mux and generates load until
// ctx is done.
func run(ctx context.Context, mux *http.ServeMux, logger *slog.Logger, breakAfter time.Duration) error {
	dir, err := os.MkdirTemp("", "palisade-observed-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	addrs, err := runner.FreeAddrs(3)
	if err != nil {
		return err
	}
	registry := prometheus.NewRegistry()
	mux.Handle("/metrics", promhttp.HandlerFor(registry, promhttp.HandlerOpts{}))
	mux.Handle("/{$}", http.RedirectHandler("/node/1/", http.StatusFound))

	peers := map[coordinator.NodeID]string{1: addrs[0], 2: addrs[1], 3: addrs[2]}
	var nodes []*node
	for id := range peers {
		n, err := openNode(ctx, mux, registry, member.Config{
			Dir:     filepath.Join(dir, fmt.Sprint(id)),
			Cluster: "observed",
			NodeID:  id,
			Peers:   peers,
			Groups:  3,
			TLS:     transport.Insecure,
			Logger:  logger.With("node", id),
			// These are shorter than the defaults so that failures show up quickly.
			ElectionTimeout: 300 * time.Millisecond,
			TTL:             4 * time.Second,
		})
		if err != nil {
			return err
		}
		defer n.Close()
		if breakAfter > 0 && id != 1 {
			defer time.AfterFunc(breakAfter, func() { _ = n.Close() }).Stop()
		}
		nodes = append(nodes, n)
	}
	for _, n := range nodes {
		if err := n.WaitReady(ctx); err != nil {
			return err
		}
	}
	var clients []*node
	for _, name := range []string{"billing", "search"} {
		c, err := coordinator.Connect(ctx, coordinator.ClientConfig{
			Cluster: "observed", Seeds: addrs, TLS: transport.Insecure, Name: name, Instance: "pod-1", Logger: logger.With("client", name),
		})
		if err != nil {
			return err
		}
		defer c.Close()
		clients = append(clients, &node{Coordinator: c})
	}
	generateLoad(ctx, nodes, clients[0], clients[1])
	return nil
}

type node struct {
	*coordinator.Coordinator
	metrics *metrics.Metrics
}

// openNode opens a node with a dashboard, metrics and an event log.
func openNode(ctx context.Context, mux *http.ServeMux, registry prometheus.Registerer, cfg member.Config) (*node, error) {
	dash, collector := dashboard.New(dashboard.Options{}), metrics.New()
	cfg.Observers = []coordinator.Observer{dash, collector, logs.New(cfg.Logger, logs.Options{})}
	c, err := member.Open(ctx, cfg)
	if err != nil {
		return nil, err
	}
	// Observers receive events. Attach also lets them read the node's current state.
	dash.Attach(c)
	collector.Attach(c)

	// The path and the label include the node ID only because this process runs
	// several nodes.
	id := fmt.Sprint(cfg.NodeID)
	mux.Handle("/node/"+id+"/", http.StripPrefix("/node/"+id, dash))
	prometheus.WrapRegistererWith(prometheus.Labels{"node": id}, registry).MustRegister(collector)
	return &node{c, collector}, nil
}

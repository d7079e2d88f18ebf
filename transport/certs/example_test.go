package certs_test

import (
	"fmt"
	"log"
	"os"
	"path/filepath"

	"github.com/palisade-go/palisade/transport"
	"github.com/palisade-go/palisade/transport/certs"
)

// This example creates a CA, and certificates for the members, a client and an administrator.
func Example() {
	// In a real program, keep the directory: you need its ca.key to issue further certificates.
	// Give each process only its own three files, and never ca.key.
	dir, err := os.MkdirTemp("", "certs")
	if err != nil {
		log.Fatal(err)
	}
	defer os.RemoveAll(dir)

	_, err = certs.Ensure(dir, certs.Request{
		Cluster: "ledger",
		Member:  true,
		Clients: []string{"worker"},
		Admins:  []string{"alice"},
	})
	if err != nil {
		log.Print(err)
		return
	}

	// This is the value for the TLS field of the client's configuration.
	files := certs.Files(dir, transport.Identity{Client: "worker"})
	fmt.Println(filepath.Base(files.CAFile))
	fmt.Println(filepath.Base(files.CertFile))
	fmt.Println(filepath.Base(files.KeyFile))
	// Output:
	// ca.pem
	// client-worker.pem
	// client-worker.key
}

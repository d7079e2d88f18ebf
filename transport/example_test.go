package transport_test

import (
	"fmt"

	"github.com/palisade-go/palisade/transport"
)

// This example configures mutual TLS for a member. Assign the value to the TLS field of
// member.Config. A client has the same field in coordinator.ClientConfig, and its own certificate.
func Example() {
	// The command "palisadectl certs" creates these files. To rotate them, replace them.
	config := transport.TLS{
		CAFile:   "certs/ca.pem",
		CertFile: "certs/member.pem",
		KeyFile:  "certs/member.key",
	}
	fmt.Println(config.Validate()) // does not read the files
	// Output: <nil>
}

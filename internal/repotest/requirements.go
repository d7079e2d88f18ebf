//go:build requirements

package repotest

// This file is never compiled. Its import keeps go mod tidy from dropping a requirement:
//
//  1. In May 2023, packages such as googleapis/rpc/status moved from the module genproto to modules
//     of their own. gRPC requires those.
//  2. Pebble requires cockroachdb/errors, which requires a genproto from before that move.
//  3. In a workspace with a member and a gRPC service, two modules then have that package. The
//     build fails with "ambiguous import".
//
// So go.mod requires a genproto from just after the move. No program links it because of Palisade.
import _ "google.golang.org/genproto/googleapis/type/date"

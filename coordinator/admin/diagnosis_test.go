package admin

import (
	"testing"

	"github.com/stretchr/testify/require"
)

// DescribeLocal returns the zero Cluster on a client, also during an outage.
func TestDiagnose_WithoutMembers(t *testing.T) {
	require.Equal(t, Unknown, Cluster{}.Diagnose().Health)
	require.Equal(t, Unavailable, Cluster{Outage: "no process has the data"}.Diagnose().Health)
}

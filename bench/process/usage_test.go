package process

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestParseStat(t *testing.T) {
	got, err := parseStat([]byte("4711 (a ) b (c) S 17 4711 4711 0 -1 4194560 2053 0 0 0 250 50 7 8 20 0 9 0 12345\n"))
	require.NoError(t, err)
	require.Equal(t, stat{parent: 17, cpu: 3 * time.Second}, got)
	for _, text := range []string{"", "4711 (x) S 17", "4711 (x) S 1 2 3 4 5 6 7 8 9 10 x 12 13"} {
		_, err := parseStat([]byte(text))
		require.Error(t, err, "input %q", text)
	}
}

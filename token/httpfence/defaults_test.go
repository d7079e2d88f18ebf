package httpfence_test

import (
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/token"
	"github.com/palisade-go/palisade/token/httpfence"
)

func TestOpenDiskStore_RejectsEmptyName(t *testing.T) {
	t.Chdir(t.TempDir())
	_, err := httpfence.OpenDiskStore("")
	require.ErrorIs(t, err, token.ErrInvalid)
}

type sharedLease struct{ httpfence.Lease }

func (sharedLease) Writes() ([]token.Write, error) { return nil, token.ErrInvalid }

func (l sharedLease) Reads() ([]token.Write, error) {
	return []token.Write{{Resource: "a", Token: l.Token()}}, nil
}

func TestTransport_TakesModeFromLease(t *testing.T) {
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set(httpfence.TokenHeader, "5")
		w.Header().Set(httpfence.SharedHeader, r.Header.Get(httpfence.SharedHeader))
	}))
	defer server.Close()
	client := http.Client{Transport: &httpfence.Transport{Base: server.Client().Transport, Lease: sharedLease{staticLease(5)}}}
	resp, err := client.Get(server.URL)
	require.NoError(t, err)
	defer resp.Body.Close()
	require.Equal(t, "true", resp.Header.Get(httpfence.SharedHeader))
}

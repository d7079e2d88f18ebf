package netstream_test

import (
	"bytes"
	"crypto/aes"
	"crypto/cipher"
	"crypto/hkdf"
	"crypto/sha256"
	"crypto/tls"
	"encoding/binary"
	"encoding/hex"
	"regexp"
	"slices"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/internal/netstream"
)

// handshakeRecords encrypts data as TLS 1.3 handshake records that follow the first record of
// application data; see RFC 8446, sections 5.2 and 7.3. crypto/tls cannot be made to send them.
func handshakeRecords(t *testing.T, keyLog string, data []byte) (records []byte) {
	secret, err := hex.DecodeString(regexp.MustCompile(`CLIENT_TRAFFIC_SECRET_0 \S+ (\S+)`).FindStringSubmatch(keyLog)[1])
	require.NoError(t, err)
	expand := func(label string, length int) []byte {
		info := slices.Concat([]byte{0, byte(length), byte(len(label))}, []byte(label), []byte{0})
		key, err := hkdf.Expand(sha256.New, secret, string(info), length)
		require.NoError(t, err)
		return key
	}
	block, err := aes.NewCipher(expand("tls13 key", 16))
	require.NoError(t, err)
	aead, err := cipher.NewGCM(block)
	require.NoError(t, err)
	const handshakeType, applicationType = 22, 23
	sequence := byte(1)
	for chunk := range slices.Chunk(data, 16<<10) {
		nonce := expand("tls13 iv", aead.NonceSize())
		nonce[len(nonce)-1] ^= sequence
		sequence++
		header := binary.BigEndian.AppendUint16([]byte{applicationType, 3, 3}, uint16(len(chunk)+1+aead.Overhead()))
		records = aead.Seal(append(records, header...), nonce, append(slices.Clone(chunk), handshakeType), header)
	}
	return records
}

// An authenticated peer sends most of a TLS message after the handshake.
func TestStream_TLSBuffersAreBounded(t *testing.T) {
	withMutualTLS(t, func(t *testing.T, n *testNetwork) {
		ended := make(chan error, 1)
		n.listener(func(r *netstream.Request) {
			stream, err := r.Accept(nil)
			if err == nil {
				_, err = stream.Receive(0, nil)
			}
			ended <- err
		})
		var keyLog bytes.Buffer
		config := rawTLS(n.credentials(clientID).Certificate)
		config.KeyLogWriter = &keyLog
		raw := n.rawDial(attackerAddress)
		conn := tls.Client(raw, config)
		mustWrite(t, conn, encodedHello(clientID))
		if conn.ConnectionState().CipherSuite != tls.TLS_AES_128_GCM_SHA256 {
			t.Skip("this processor prefers another cipher")
		}
		certificateOf256KiB := []byte{11, 4, 0, 0}
		_, _ = raw.Write(handshakeRecords(t, keyLog.String(), append(certificateOf256KiB, make([]byte, 48<<10)...)))
		synctest.Wait()
		require.Len(t, ended, 1, "the listener is buffering the message")
		require.ErrorContains(t, <-ended, "TLS input without data")
	})
}

func TestStream_ReceiveCallsMeter(t *testing.T) {
	withPlaintext(t, func(t *testing.T, n *testNetwork) {
		dialed, accepted := n.streamPair()
		require.NoError(t, dialed.Send(make([]byte, 200<<10)))
		var kibibytes []int
		_, err := accepted.Receive(netstream.MaxFrameBytes, func(bytes int) { kibibytes = append(kibibytes, bytes>>10) })
		require.NoError(t, err)
		require.Equal(t, []int{64, 64, 64 + 128, 128, 128 + 200, 200}, kibibytes)
	})
}

// crypto/tls returns at most one record from each read.
func TestStream_ClientSendsSmallRecords(t *testing.T) {
	withMutualTLS(t, func(t *testing.T, n *testNetwork) {
		const frameBytes, recordBytes = 1 << 20, 4 << 10
		reads := make(chan uint64, 1)
		n.listener(func(r *netstream.Request) {
			defer close(reads)
			if stream, err := r.Accept(nil); err == nil {
				_, _ = stream.Receive(frameBytes, nil)
				reads <- stream.Reads()
			}
		})
		require.NoError(t, n.endpoint(attackerAddress, clientID).mustDial(t, listenerAddress).Send(make([]byte, frameBytes)))
		require.GreaterOrEqual(t, <-reads, uint64(frameBytes/recordBytes))
	})
}

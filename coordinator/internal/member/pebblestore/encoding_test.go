package pebblestore

import (
	"bytes"
	"encoding/binary"
	"errors"
	"hash/crc32"
	"io"
	"testing"
	"testing/iotest"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/internal/pebbletest"
	"github.com/palisade-go/palisade/internal/pebbleutil"
)

// goldenRecords is the result of fillGoldenRecords.
var goldenRecords = map[string]string{"": "the empty key", "a": "", "b": "2", "\xff\x00": "\x00\x01\x02"}

func fillGoldenRecords(t *testing.T, state *ReplicaState) {
	commit(t, state, set("b", "1"), set("z", "gone"), set("", "the empty key"))
	commit(t, state, set("b", "2"), del("z"), set("a", ""), set("\xff\x00", "\x00\x01\x02"))
}

// fillGoldenStore writes every kind of key.
func fillGoldenStore(t *testing.T, s *Store) {
	state := replicaState(t, s, 0x0102, 3)
	fillGoldenRecords(t, state)
	require.NoError(t, state.Restore(bytes.NewReader(image(t, state)), nil))
	commit(t, state, set("b", "3"))
	commit(t, replicaState(t, s, ^uint64(0), 4), set("k", "v"))
	removed := replicaState(t, s, 7, 8)
	commit(t, removed, set("k", "v"))
	require.NoError(t, removed.Remove())
}

func requireGoldenLayout(t *testing.T, s *Store) {
	t.Helper()
	require.Equal(t, string(pebbletest.Golden(t, "layout-v1.txt")), pebbletest.Dump(t, s.db, nil))
}

func TestGolden_Layout(t *testing.T) {
	s := openStore(t, vfs.NewMem())
	fillGoldenStore(t, s)
	requireGoldenLayout(t, s)
	require.Equal(t, pebbleutil.DBFormat, s.db.FormatMajorVersion())
}

func TestGolden_OpensVersion1(t *testing.T) {
	dir := t.TempDir()
	pebbletest.ExtractGolden(t, "store-v1.tar", dir)
	s, err := Open(dir, Options{})
	require.NoError(t, err)
	defer s.Close()
	requireGoldenLayout(t, s)
	want := map[string]string{"": "the empty key", "a": "", "b": "3", "\xff\x00": "\x00\x01\x02"}
	require.Equal(t, want, contents(t, replicaState(t, s, 0x0102, 3)))
	_, err = s.ReplicaState(7, 8)
	require.ErrorIs(t, err, ErrRemoved)
}

func TestGolden_Image(t *testing.T) {
	s := openStore(t, vfs.NewMem())
	state := replicaState(t, s, 1, 1)
	fillGoldenRecords(t, state)

	old := pebbletest.Golden(t, "image-v1.bin")
	t.Run("write", func(t *testing.T) { require.Equal(t, old, image(t, state)) })
	t.Run("read", func(t *testing.T) {
		other := replicaState(t, s, 2, 1)
		require.NoError(t, other.Restore(bytes.NewReader(old), nil))
		require.Equal(t, goldenRecords, contents(t, other))
	})
	t.Run("empty replica", func(t *testing.T) {
		empty := image(t, replicaState(t, s, 9, 9))
		require.Len(t, empty, imageHeaderBytes+1+countBytes+checksumBytes)
		other := replicaState(t, s, 3, 1)
		commit(t, other, set("a", "1"))
		require.NoError(t, other.Restore(bytes.NewReader(empty), nil))
		require.True(t, other.Empty())
	})
}

func TestRestore_ValidatesImage(t *testing.T) {
	s := openStore(t, vfs.NewMem())
	source, target := replicaState(t, s, 1, 1), replicaState(t, s, 1, 2)
	fillGoldenRecords(t, source)
	good := image(t, source)
	before := map[string]string{"existing": "kept"}
	commit(t, target, set("existing", "kept"))

	// requireRejected checks that Restore fails and leaves the store unchanged.
	requireRejected := func(t *testing.T, r io.Reader, wantErr error) error {
		t.Helper()
		keys := rawKeys(t, s)
		err := target.Restore(r, nil)
		require.ErrorIs(t, err, wantErr)
		require.Equal(t, before, contents(t, target))
		require.Equal(t, keys, rawKeys(t, s))
		return err
	}
	fixChecksum := func(data []byte) []byte {
		data = bytes.Clone(data)
		body := data[:len(data)-checksumBytes]
		binary.BigEndian.PutUint32(data[len(body):], crc32.Checksum(body, castagnoli))
		return data
	}

	t.Run("corrupt byte", func(t *testing.T) {
		for at := range good {
			for _, mask := range []byte{0x01, 0x80, 0xff} {
				bad := bytes.Clone(good)
				bad[at] ^= mask
				wantErr := ErrCorrupt
				if at == len(imageMagic) || at == len(imageMagic)+1 {
					wantErr = ErrFormat
				}
				requireRejected(t, bytes.NewReader(bad), wantErr)
			}
		}
	})
	t.Run("truncated", func(t *testing.T) {
		for n := range good {
			requireRejected(t, bytes.NewReader(good[:n]), ErrCorrupt)
			requireRejected(t, iotest.DataErrReader(bytes.NewReader(good[:n])), ErrCorrupt)
		}
	})
	t.Run("dropped or doubled byte", func(t *testing.T) {
		for at := range good {
			dropped := append(bytes.Clone(good[:at]), good[at+1:]...)
			doubled := append(bytes.Clone(good[:at+1]), good[at:]...)
			for _, bad := range [][]byte{dropped, doubled} {
				if !bytes.Equal(bad, good) {
					err := target.Restore(bytes.NewReader(bad), nil)
					require.True(t, errors.Is(err, ErrCorrupt) || errors.Is(err, ErrFormat), "byte %d: %v", at, err)
					require.Equal(t, before, contents(t, target))
				}
			}
		}
	})
	t.Run("trailing data", func(t *testing.T) {
		requireRejected(t, bytes.NewReader(append(bytes.Clone(good), 0)), ErrCorrupt)
		requireRejected(t, bytes.NewReader(append(bytes.Clone(good), good...)), ErrCorrupt)
	})
	t.Run("newer version", func(t *testing.T) {
		bad := bytes.Clone(good)
		bad[len(imageMagic)+1] = imageVersion + 1
		err := requireRejected(t, bytes.NewReader(fixChecksum(bad)), ErrFormat)
		require.ErrorContains(t, err, "version 2")
		require.ErrorContains(t, err, "version 1")
		// The version is checked before the rest of the image.
		requireRejected(t, bytes.NewReader(bad[:imageHeaderBytes]), ErrFormat)
	})
	t.Run("wrong count", func(t *testing.T) {
		bad := bytes.Clone(good)
		bad[len(bad)-checksumBytes-1]++
		err := requireRejected(t, bytes.NewReader(fixChecksum(bad)), ErrCorrupt)
		require.ErrorContains(t, err, "counts 5 records, read 4")
	})
	t.Run("unsorted keys", func(t *testing.T) {
		for _, keys := range [][2]string{{"b", "a"}, {"a", "a"}} {
			var out bytes.Buffer
			w, err := newImageWriter(&out)
			require.NoError(t, err)
			require.NoError(t, w.record([]byte(keys[0]), nil))
			require.NoError(t, w.record([]byte(keys[1]), nil))
			require.NoError(t, w.trailer())
			require.ErrorContains(t, requireRejected(t, &out, ErrCorrupt), "order")
		}
	})
	t.Run("oversized record", func(t *testing.T) {
		for name, head := range map[string][]byte{
			"key":   {tagRecord, 0x10, 0x01, 0, 0, 0, 0},
			"value": {tagRecord, 0x00, 0x01, 0x00, 0x40, 0x00, 0x01},
			"huge":  {tagRecord, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff},
		} {
			bad := append(bytes.Clone(good[:imageHeaderBytes]), head...)
			// The lengths must be rejected before the record is allocated and read.
			r := io.MultiReader(bytes.NewReader(bad), iotest.ErrReader(errors.New("unexpected read")))
			require.ErrorContains(t, requireRejected(t, r, ErrCorrupt), "limits", name)
		}
	})
	t.Run("read error", func(t *testing.T) {
		errInjected := errors.New("connection reset")
		for _, n := range []int{0, 5, imageHeaderBytes, 30, len(good) - 1, len(good)} {
			r := io.MultiReader(bytes.NewReader(good[:n]), iotest.ErrReader(errInjected))
			err := requireRejected(t, r, errInjected)
			require.NotErrorIs(t, err, ErrCorrupt)
		}
	})
	t.Run("valid image with short reads", func(t *testing.T) {
		for name, r := range map[string]io.Reader{
			"one byte at a time": iotest.OneByteReader(bytes.NewReader(good)),
			"EOF with data":      iotest.DataErrReader(bytes.NewReader(good)),
			"half reads":         iotest.HalfReader(bytes.NewReader(good)),
		} {
			require.NoError(t, target.Restore(r, nil), name)
			require.Equal(t, goldenRecords, contents(t, target), name)
		}
	})
}

func FuzzRestore(f *testing.F) {
	mem := vfs.NewMem()
	s, err := Open(testDir, Options{FS: mem})
	require.NoError(f, err)
	defer s.Close()
	old := pebbletest.Golden(f, "image-v1.bin")
	f.Add(old)
	f.Add(old[:len(old)-1])
	f.Add([]byte(imageMagic))
	state, err := s.ReplicaState(1, 1)
	require.NoError(f, err)
	f.Fuzz(func(t *testing.T, data []byte) {
		commit(t, state, set("existing", "kept"))
		before := contents(t, state)
		if err := state.Restore(bytes.NewReader(data), nil); err != nil {
			require.True(t, errors.Is(err, ErrCorrupt) || errors.Is(err, ErrFormat), "%v", err)
			require.Equal(t, before, contents(t, state))
			return
		}
		require.Equal(t, data, image(t, state), "accepted a non-canonical image")
	})
}

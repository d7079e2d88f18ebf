package pebblestore

import (
	"bufio"
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
)

// The first byte of each key. These values are stored and must not change.
const (
	kindFormat  byte = 0x00
	kindCurrent byte = 0x01
	kindRemoved byte = 0x02
	kindRecord  byte = 0x03
)

// These values define the stored format and must not change.
const (
	storeMagic            = "PALISADE"
	storeVersion          = 1
	replicaKeyBytes       = 1 + 8 + 8
	generationPrefixBytes = replicaKeyBytes + 8
	generationBytes       = 8
	firstGeneration       = uint64(1)
	noGeneration          = uint64(0) // the replica has never been written
)

type replicaID struct{ group, replica uint64 }

func (id replicaID) String() string {
	return fmt.Sprintf("group %d replica %d", id.group, id.replica)
}

// replicaKey returns the replica's key of the given kind. For kindRecord it is
// the common prefix of all generations.
func replicaKey(kind byte, id replicaID) []byte {
	key := make([]byte, 0, generationPrefixBytes)
	key = append(key, kind)
	key = binary.BigEndian.AppendUint64(key, id.group)
	return binary.BigEndian.AppendUint64(key, id.replica)
}

func generationPrefix(id replicaID, gen uint64) []byte {
	return binary.BigEndian.AppendUint64(replicaKey(kindRecord, id), gen)
}

// parseReplicaKey extracts the replica from a key of any kind except kindFormat.
func parseReplicaKey(key []byte) (replicaID, error) {
	if len(key) < replicaKeyBytes {
		return replicaID{}, fmt.Errorf("%w: key %x is shorter than %d bytes", ErrCorrupt, key, replicaKeyBytes)
	}
	return replicaID{
		group:   binary.BigEndian.Uint64(key[1:]),
		replica: binary.BigEndian.Uint64(key[9:]),
	}, nil
}

func parseGenerationPrefix(key []byte) (replicaID, uint64, error) {
	if len(key) < generationPrefixBytes {
		return replicaID{}, 0, fmt.Errorf("%w: key %x is shorter than %d bytes", ErrCorrupt, key, generationPrefixBytes)
	}
	id, err := parseReplicaKey(key)
	return id, binary.BigEndian.Uint64(key[replicaKeyBytes:]), err
}

func encodeGeneration(gen uint64) []byte {
	return binary.BigEndian.AppendUint64(nil, gen)
}

func decodeGeneration(id replicaID, value []byte) (uint64, error) {
	if len(value) != generationBytes {
		return 0, fmt.Errorf("%w: generation of %s has %d bytes, want %d", ErrCorrupt, id, len(value), generationBytes)
	}
	gen := binary.BigEndian.Uint64(value)
	if gen < firstGeneration {
		return 0, fmt.Errorf("%w: %s has generation %d, want at least %d", ErrCorrupt, id, gen, firstGeneration)
	}
	return gen, nil
}

// These values, except the buffer size, define the image format and must not
// change.
const (
	imageMagic   = "PALIMAGE"
	imageVersion = 1

	tagTrailer byte = 0x00
	tagRecord  byte = 0x01

	imageHeaderBytes = len(imageMagic) + 2
	recordHeadBytes  = 2 + 4 // after the tag
	countBytes       = 8
	checksumBytes    = 4

	imageBufferBytes = 64 << 10
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// imageWriter encodes a snapshot image.
type imageWriter struct {
	out   *bufio.Writer
	sum   uint32
	count uint64
	head  [1 + recordHeadBytes]byte
}

// newImageWriter writes the header to w.
func newImageWriter(w io.Writer) (*imageWriter, error) {
	sw := &imageWriter{out: bufio.NewWriterSize(w, imageBufferBytes)}
	header := binary.BigEndian.AppendUint16([]byte(imageMagic), imageVersion)
	return sw, sw.write(header)
}

func (sw *imageWriter) write(data []byte) error {
	sw.sum = crc32.Update(sw.sum, castagnoli, data)
	_, err := sw.out.Write(data)
	return err
}

// record writes one record, which must satisfy checkBounds.
func (sw *imageWriter) record(key, value []byte) error {
	sw.head[0] = tagRecord
	binary.BigEndian.PutUint16(sw.head[1:], uint16(len(key)))
	binary.BigEndian.PutUint32(sw.head[3:], uint32(len(value)))
	if err := sw.write(sw.head[:]); err != nil {
		return err
	}
	if err := sw.write(key); err != nil {
		return err
	}
	sw.count++
	return sw.write(value)
}

// trailer writes the trailer and flushes the buffer.
func (sw *imageWriter) trailer() error {
	trailer := binary.BigEndian.AppendUint64([]byte{tagTrailer}, sw.count)
	if err := sw.write(trailer); err != nil {
		return err
	}
	if _, err := sw.out.Write(binary.BigEndian.AppendUint32(nil, sw.sum)); err != nil {
		return err
	}
	return sw.out.Flush()
}

// imageReader decodes an untrusted snapshot image. It validates lengths before
// allocating. It returns ErrFormat for an unsupported version and ErrCorrupt for
// invalid input.
type imageReader struct {
	in    *bufio.Reader
	sum   uint32
	count uint64
	key   []byte
	value []byte
}

// newImageReader reads and validates the header.
func newImageReader(r io.Reader) (*imageReader, error) {
	sr := &imageReader{in: bufio.NewReaderSize(r, imageBufferBytes)}
	var header [imageHeaderBytes]byte
	if err := sr.read(header[:]); err != nil {
		return nil, err
	}
	if string(header[:len(imageMagic)]) != imageMagic {
		return nil, fmt.Errorf("%w: image begins with %x, want %x", ErrCorrupt, header[:len(imageMagic)], imageMagic)
	}
	if version := binary.BigEndian.Uint16(header[len(imageMagic):]); version != imageVersion {
		return nil, fmt.Errorf("%w: image has version %d, want version %d", ErrFormat, version, imageVersion)
	}
	return sr, nil
}

// read fills data and adds it to the checksum.
func (sr *imageReader) read(data []byte) error {
	if err := sr.readRaw(data); err != nil {
		return err
	}
	sr.sum = crc32.Update(sr.sum, castagnoli, data)
	return nil
}

func (sr *imageReader) readRaw(data []byte) error {
	_, err := io.ReadFull(sr.in, data)
	if errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) {
		return fmt.Errorf("%w: image truncated after %d records", ErrCorrupt, sr.count)
	}
	if err != nil {
		return fmt.Errorf("read image: %w", err)
	}
	return nil
}

// next reads a record into sr.key and sr.value. It returns false after verifying
// the trailer and the end of the input.
func (sr *imageReader) next() (bool, error) {
	var tag [1]byte
	if err := sr.read(tag[:]); err != nil {
		return false, err
	}
	switch tag[0] {
	case tagRecord:
		return true, sr.readRecord()
	case tagTrailer:
		return false, sr.readTrailer()
	default:
		return false, fmt.Errorf("%w: invalid image tag 0x%02x after %d records", ErrCorrupt, tag[0], sr.count)
	}
}

func (sr *imageReader) readRecord() error {
	var head [recordHeadBytes]byte
	if err := sr.read(head[:]); err != nil {
		return err
	}
	keyBytes := int(binary.BigEndian.Uint16(head[0:]))
	valueBytes := binary.BigEndian.Uint32(head[2:])
	if keyBytes > MaxKeyBytes || valueBytes > MaxValueBytes {
		return fmt.Errorf("%w: image record %d has a %d-byte key and a %d-byte value, limits are %d and %d",
			ErrCorrupt, sr.count+1, keyBytes, valueBytes, MaxKeyBytes, MaxValueBytes)
	}
	record := make([]byte, keyBytes+int(valueBytes))
	if err := sr.read(record); err != nil {
		return err
	}
	if sr.count > 0 && bytes.Compare(sr.key, record[:keyBytes]) >= 0 {
		return fmt.Errorf("%w: image record %d is out of order", ErrCorrupt, sr.count+1)
	}
	sr.key = record[:keyBytes]
	sr.value = record[keyBytes:]
	sr.count++
	return nil
}

func (sr *imageReader) readTrailer() error {
	var count [countBytes]byte
	if err := sr.read(count[:]); err != nil {
		return err
	}
	if n := binary.BigEndian.Uint64(count[:]); n != sr.count {
		return fmt.Errorf("%w: image trailer counts %d records, read %d", ErrCorrupt, n, sr.count)
	}
	want := sr.sum
	var sum [checksumBytes]byte
	if err := sr.readRaw(sum[:]); err != nil {
		return err
	}
	if got := binary.BigEndian.Uint32(sum[:]); got != want {
		return fmt.Errorf("%w: image checksum is %08x, computed %08x", ErrCorrupt, got, want)
	}
	switch _, err := sr.in.ReadByte(); {
	case err == nil:
		return fmt.Errorf("%w: data after image trailer", ErrCorrupt)
	case !errors.Is(err, io.EOF):
		return fmt.Errorf("read image: %w", err)
	}
	return nil
}

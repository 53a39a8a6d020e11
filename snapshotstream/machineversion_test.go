package snapshotstream

import (
	"bytes"
	"encoding/binary"
	"errors"
	"testing"

	"flotilla/internal/testutil/testenv"
)

func TestOnlyAHeaderWithAMachineVersionHasTheNewFormat(t *testing.T) {
	body := bytesOf(1, 100)
	plain, h := encoded(t, stateAt(4, 20), MinChunk, body)
	h.MachineVersion = 2
	var export bytes.Buffer
	e, err := NewEncoder(&export, h)
	testenv.Must(t, err)
	_, err = e.Write(body)
	testenv.Must(t, errors.Join(err, e.Close()))

	format := func(file []byte) uint32 { return binary.BigEndian.Uint32(file[4:]) }
	if format(plain) != 1 || format(export.Bytes()) != 2 || int64(export.Len()) != h.FileSize() {
		t.Errorf("formats %d and %d, with %d bytes", format(plain), format(export.Bytes()), export.Len())
	}
	got, gotBody, err := decode(bytes.NewReader(export.Bytes()))
	if err != nil || got.MachineVersion != 2 || got.ID != h.ID || !bytes.Equal(gotBody, body) {
		t.Errorf("read as %+v, %v", got, err)
	}

	// The new format with the version 0 would be a second encoding of the plain header.
	header := AppendHeader(nil, &h)
	clear(header[len(header)-2*machineSize:])
	if _, err := ParseHeader(reseal(header, len(header))); !errors.Is(err, ErrCanonical) {
		t.Errorf("the version 0: %v", err)
	}
}

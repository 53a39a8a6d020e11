package saved_test

import (
	"strings"
	"testing"

	"flotilla/internal/admin/saved"
	"flotilla/kv"
)

func TestEmptyKVIsWhatANewMachineWrites(t *testing.T) {
	frozen, err := kv.New().Freeze()
	if err != nil {
		t.Fatal(err)
	}
	var written strings.Builder
	if _, err := frozen.WriteTo(&written); err != nil {
		t.Fatal(err)
	}
	if written.String() != saved.EmptyKV {
		t.Errorf("a new machine writes %q, but EmptyKV is %q", written.String(), saved.EmptyKV)
	}
}

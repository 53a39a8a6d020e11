package records

import (
	"bytes"
	"encoding/hex"
	"errors"
	"math/rand/v2"
	"slices"
	"testing"

	"flotilla/internal/format/level"
)

func TestDiffHasLittleMoreThanTheChanges(t *testing.T) {
	anchor := make([]byte, 1<<20)
	_, _ = rand.NewChaCha8([32]byte{}).Read(anchor)
	added := []byte("a name that is new")
	file := slices.Concat(added, anchor[:1001], anchor[500_000:], added, anchor[2002:500_000])

	content := NewCatalogDiff(level.Top, anchor, file).Encode()
	diff, err := DecodeCatalogDiff(content)
	if err != nil || len(content) > 200 {
		t.Fatalf("the diff has %d bytes: %v", len(content), err)
	}
	if got, err := diff.Apply(anchor); err != nil || !bytes.Equal(got, file) {
		t.Errorf("the diff gives another file: %v", err)
	}

	anchor[0]++
	for _, other := range [][]byte{anchor, anchor[:1000]} {
		if _, err := diff.Apply(other); !errors.Is(err, ErrForeign) {
			t.Errorf("another anchor of %d bytes: %v", len(other), err)
		}
	}
}

// storedDiff is a diff of format 1, which makes "abcd" from "xbcx".
const storedDiff = "95" + "01" + "970300050007070a" + "970300050006070a" + "92" + "93c401610102" + "93c401640000" +
	"c42088d4266fd4e6338d13b845fcf289579d209c897823b9217da3e161936f031589"

func TestStoredDiffStaysReadable(t *testing.T) {
	content, _ := hex.DecodeString(storedDiff)
	diff, err := DecodeCatalogDiff(content)
	want := InventoryEntry{Kind: KindSnapshot, To: 5, First: 7, Last: 7, Size: 10}
	if err != nil || diff.Anchor != want || diff.Spare.First != 6 {
		t.Fatalf("%+v, %v", diff, err)
	}
	if file, err := diff.Apply([]byte("xbcx")); err != nil || string(file) != "abcd" {
		t.Errorf("%q, %v", file, err)
	}
	content[1]++
	if _, err := DecodeCatalogDiff(content); !errors.Is(err, ErrDamaged) {
		t.Errorf("a later format: %v", err)
	}
}

func FuzzCatalogDiff(f *testing.F) {
	stored, _ := hex.DecodeString(storedDiff)
	row := bytes.Repeat([]byte("row of a table "), 9)
	f.Add([]byte("xbcx"), stored)
	f.Add([]byte{}, row)
	f.Add(row, []byte{})
	f.Add(row, slices.Concat(row[3:], []byte("new"), row))
	f.Fuzz(func(t *testing.T, anchor, file []byte) {
		diff, err := DecodeCatalogDiff(NewCatalogDiff(level.Top, anchor, file).Encode())
		if got, misfit := diff.Apply(anchor); err != nil || misfit != nil || !bytes.Equal(got, file) {
			t.Errorf("the diff gives %q: %v, %v", got, err, misfit)
		}
		// Any bytes may be read as a diff without a panic.
		if diff, err := DecodeCatalogDiff(file); err == nil {
			_, _ = diff.Apply(anchor)
		}
	})
}

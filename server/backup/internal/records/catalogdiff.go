package records

import (
	"bytes"
	"crypto/sha256"
	"fmt"
	"hash/maphash"

	"flotilla/catalog"
	"flotilla/internal/format/level"
)

const (
	// MaxCatalogBytes bounds the snapshot file of a catalog, and so a CatalogDiff too.
	MaxCatalogBytes = 2 * catalog.MaxState
	// diffBlock is the shortest match that a diff looks for. An Edit costs about a third of that.
	diffBlock = 32
)

// catalogDiffFormat returns the version of a CatalogDiff that a level writes, or 0 for none.
func catalogDiffFormat(l level.Level) uint64 { return l.Format("backup catalog diff") }

// AllowsCatalogDiffs reports whether a cluster at level l may save a CatalogDiff.
func AllowsCatalogDiffs(l level.Level) bool { return catalogDiffFormat(l) > 0 }

// CatalogDiff is the content of a snapshot of group 0 with 0 < From < To. It says how to make the
// catalog's snapshot file from the file of an earlier catalog, its anchor. It treats both as bytes,
// so it serves every table that a catalog has or will have.
type CatalogDiff struct {
	Format uint64
	// Anchor holds the two objects in which the anchor is stored. Either is enough.
	Anchor, Spare InventoryEntry
	Edits         []Edit
	// Sum is the SHA-256 of the result.
	Sum [sha256.Size]byte
}

// Edit stands for its Literal, followed by Length bytes from Offset in the anchor's file.
type Edit struct {
	Literal        []byte
	Offset, Length uint32
}

// NewCatalogDiff returns the diff that makes file from anchor. The caller sets Anchor and Spare.
func NewCatalogDiff(l level.Level, anchor, file []byte) CatalogDiff {
	d := CatalogDiff{Format: catalogDiffFormat(l), Sum: sha256.Sum256(file)}
	blocks := indexBlocks(anchor)
	// The edits so far give file[:done].
	done := 0
	for at := 0; at+diffBlock <= len(file); {
		from, found := blocks.find(file[at : at+diffBlock])
		if !found {
			at++
			continue
		}
		for at > done && from > 0 && file[at-1] == anchor[from-1] {
			at--
			from--
		}
		length := diffBlock
		for at+length < len(file) && from+length < len(anchor) && file[at+length] == anchor[from+length] {
			length++
		}
		d.Edits = append(d.Edits, Edit{Literal: file[done:at], Offset: uint32(from), Length: uint32(length)})
		at += length
		done = at
	}
	d.Edits = append(d.Edits, Edit{Literal: file[done:]})
	return d
}

// blockIndex finds the blocks of a file that begin at a multiple of diffBlock. Of the blocks that
// share a slot it keeps one. A match that this misses is found at a later block, and then extended
// backwards.
type blockIndex struct {
	file    []byte
	seed    maphash.Seed
	offsets []uint32
}

func indexBlocks(file []byte) blockIndex {
	x := blockIndex{file: file, seed: maphash.MakeSeed(), offsets: make([]uint32, 4*len(file)/diffBlock+1)}
	for at := 0; at+diffBlock <= len(file); at += diffBlock {
		*x.slot(file[at : at+diffBlock]) = uint32(at)
	}
	return x
}

func (x blockIndex) slot(block []byte) *uint32 {
	return &x.offsets[maphash.Bytes(x.seed, block)%uint64(len(x.offsets))]
}

func (x blockIndex) find(block []byte) (offset int, found bool) {
	offset = int(*x.slot(block))
	return offset, bytes.HasPrefix(x.file[offset:], block)
}

// Encode returns the content of the section.
func (d CatalogDiff) Encode() []byte { return codec.Marshal(&d) }

// DecodeCatalogDiff is the reverse of Encode.
func DecodeCatalogDiff(content []byte) (d CatalogDiff, _ error) {
	if codec.Unmarshal(content, &d) != nil || d.Format != catalogDiffFormat(level.Version11) {
		return CatalogDiff{}, fmt.Errorf("%w, or needs a later version of flotilla", ErrDamaged)
	}
	return d, nil
}

// Apply returns the snapshot file that d makes from its anchor's file.
func (d CatalogDiff) Apply(anchor []byte) ([]byte, error) {
	errMisfit := fmt.Errorf("%w: it does not fit the catalog that it builds on", ErrForeign)
	var size uint64
	for _, e := range d.Edits {
		size += uint64(len(e.Literal)) + uint64(e.Length)
		if uint64(e.Offset)+uint64(e.Length) > uint64(len(anchor)) || size > MaxCatalogBytes {
			return nil, errMisfit
		}
	}

	file := make([]byte, 0, size)
	for _, e := range d.Edits {
		file = append(file, e.Literal...)
		file = append(file, anchor[e.Offset:][:e.Length]...)
	}
	if sha256.Sum256(file) != d.Sum {
		return nil, errMisfit
	}
	return file, nil
}

package records

import (
	"crypto/rand"
	"crypto/sha256"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"flotilla/catalog"
	"flotilla/raft/wire"
)

// MaxInventoryBytes bounds the content of a part. That is enough for six million objects.
const MaxInventoryBytes = 256 << 20

// InventoryExtent describes the only section of a part. An extent normally says which log indexes
// of which group a section covers, and a part needs only the kind.
var InventoryExtent = Extent{Kind: KindInventory}

// InventoryFolder returns the folder of the inventory's parts.
func InventoryFolder(timeline wire.ClusterID) string { return timeline.String() + "/inventory/" }

// NewPartKey returns a key of the same form as a pack's, so that PackTime recognizes it.
func NewPartKey(timeline wire.ClusterID) string {
	return fmt.Sprintf("%s%013d-0-%s",
		InventoryFolder(timeline), time.Now().UnixMilli(), strings.ToLower(rand.Text()[:8]))
}

// InventoryPart is one object of the inventory. It contains a seal or histories, and both only to
// break the seal.
type InventoryPart struct {
	Seal      Seal
	Histories []InventoryHistory
}

// InventoryHistory lists objects in the folder of one history.
type InventoryHistory struct {
	ID      HistoryID
	Entries []InventoryEntry
	// Disordered says that the history's times went backwards, which the entries may not show.
	Disordered bool
}

// InventoryEntry describes one object in the folder of a history. It records the fields of the
// object's extent, from which its key can be computed, and its size.
type InventoryEntry struct {
	Kind                        Kind
	From, To                    wire.Index
	Revision, First, Last, Size int64
}

// Seal says that a part of the inventory is complete, and is valid only where it was written.
//
// The order of writes that keeps the inventory complete does not hold in a copy of a running
// backup. Tools copy objects in any order and over minutes, so a copy may have an old inventory
// beside newer objects. Nothing in the content shows that, short of listing the folders. So a seal
// stores the stamp that the store gave the part (see storage.Stamps), which a copy of the part does
// not get. The stamp is known only once the part is stored, so the seal follows in a part of its
// own.
type Seal struct {
	// Part is the name of the sealed part in its folder. It is empty in a part that is no seal.
	Part string `max:"name"`
	// Stamp is the SHA-256 of that part's stamp.
	Stamp [sha256.Size]byte
}

// Encode returns the content of the only section of a part.
func (stored InventoryPart) Encode() []byte { return codec.Marshal(&stored) }

// DecodeInventoryPart is the reverse of Encode, and checks the entries.
func DecodeInventoryPart(body []byte) (stored InventoryPart, _ error) {
	if err := codec.Unmarshal(body, &stored); err != nil {
		return stored, err
	}

	for _, h := range stored.Histories {
		unknown := func(e InventoryEntry) bool { return e.Kind < KindBase || e.Kind > KindEnded }
		if len(h.Entries) == 0 || slices.ContainsFunc(h.Entries, unknown) {
			return stored, fmt.Errorf("it has no usable entries for %.64q", h.ID.Name)
		}
		// Check the name, because it becomes part of a path.
		if err := catalog.CheckKeyspaceName(h.ID.Name); err != nil && h.ID.Name != "" {
			return stored, err
		}
	}
	return stored, nil
}

// LastPartDigits is the length of the note at LastPartKey.
const LastPartDigits = 13

// LastPartKey returns the key of the note that says when the last part was stored, in Unix
// milliseconds.
func LastPartKey(timeline wire.ClusterID) string { return timeline.String() + "/digests/inventory" }

// EncodeLastPart returns the note that the last part was stored at the time at.
func EncodeLastPart(at int64) []byte { return fmt.Appendf(nil, "%0*d", LastPartDigits, at) }

// DecodeLastPart is the reverse of EncodeLastPart. It returns 0 for a damaged note.
func DecodeLastPart(text []byte) int64 {
	at, _ := strconv.ParseInt(string(text), 10, 64)
	return at
}

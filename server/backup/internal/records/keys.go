package records

import (
	"crypto/rand"
	"fmt"
	"path"
	"slices"
	"strconv"
	"strings"
	"time"

	"flotilla/raft/wire"
)

// KindNames holds the word that stands for each kind of object in its key.
var KindNames = []string{
	KindBase:     "base",
	KindChanges:  "changes",
	KindSnapshot: "snapshot",
	KindEnded:    "ended",
	KindBegan:    "began",
}

// PacksFolder returns the folder of the packs.
func PacksFolder(timeline wire.ClusterID) string { return timeline.String() + "/packs/" }

// KeyspacesFolder returns the folder of a keyspace name, which contains a subfolder for each group
// that used the name. For the empty name it returns the folder of all keyspaces.
func KeyspacesFolder(timeline wire.ClusterID, name string) string {
	return path.Join(timeline.String(), "keyspaces", name) + "/"
}

// GroupsFolder returns the folder that contains a subfolder for each group that is not a keyspace.
func GroupsFolder(timeline wire.ClusterID) string { return timeline.String() + "/groups/" }

// SnapshotsFolder returns the folder of one group that is not a keyspace.
func SnapshotsFolder(timeline wire.ClusterID, id wire.GroupID) string {
	return fmt.Sprintf("%s%d/", GroupsFolder(timeline), id)
}

// WholeCatalogPrefix returns the beginning of the keys of the catalog to which the diffs with a
// From go back.
func WholeCatalogPrefix(timeline wire.ClusterID, from wire.Index) string {
	folder := SnapshotsFolder(timeline, wire.MetadataGroup)
	return fmt.Sprintf("%s%s-%d-%d-", folder, KindNames[KindSnapshot], from, from)
}

// Folder returns the folder of the history of a keyspace.
func (id HistoryID) Folder(timeline wire.ClusterID) string {
	return fmt.Sprintf("%s%d/", KeyspacesFolder(timeline, id.Name), id.Group)
}

// PackKey returns the key for a new pack of a node. Its name begins with the time, so that packs
// are listed in their order, and ends with random characters, so that it is unique.
func PackKey(timeline wire.ClusterID, node wire.NodeID, now time.Time) string {
	return fmt.Sprintf("%s%013d-%d-%s", PacksFolder(timeline), now.UnixMilli(), node, strings.ToLower(rand.Text()[:8]))
}

// PacksFrom returns a text that sorts just before the keys of the packs from the time from on.
func PacksFrom(timeline wire.ClusterID, from int64) string {
	return fmt.Sprintf("%s%013d", PacksFolder(timeline), from)
}

// WithNewSuffix returns a key that differs from one of PackKey's form only in its random end.
func WithNewSuffix(key string) string {
	return key[:strings.LastIndex(key, "-")+1] + strings.ToLower(rand.Text()[:8])
}

// PackTime returns the time in the key of a pack, in Unix milliseconds. It reports false if key
// does not have the form that PackKey produces.
func PackTime(key string) (int64, bool) {
	parts := strings.Split(path.Base(key), "-")
	ms, err := strconv.ParseInt(parts[0], 10, 64)
	return ms, err == nil && len(parts) == 3
}

// PackNode returns the node that uploaded a pack, or wire.NoNode if key does not belong to a pack.
func PackNode(key string) wire.NodeID {
	parts := strings.Split(path.Base(key), "-")
	if len(parts) != 3 {
		return wire.NoNode
	}
	id, _ := strconv.ParseUint(parts[1], 10, 64)
	return wire.NodeID(id)
}

// Key returns the key of the object that holds exactly e. The key spells out all of e, so a listing
// alone shows what can be restored:
//
//	TIMELINE/keyspaces/NAME/GROUP/KIND-FROM-TO-REVISION-FIRST-LAST
//	TIMELINE/groups/GROUP/KIND-FROM-TO-REVISION-FIRST-LAST
func (e Extent) Key(timeline wire.ClusterID) string {
	folder := GroupsFolder(timeline)
	if e.Name != "" {
		folder = KeyspacesFolder(timeline, e.Name)
	}
	return fmt.Sprintf(
		"%s%d/%s-%d-%d-%d-%d-%d",
		folder,
		e.Group,
		KindNames[e.Kind],
		e.From,
		e.To,
		e.Revision,
		e.First,
		e.Last,
	)
}

// ParseKey is the reverse of Extent.Key. It reports false for any other key, such as the name of a
// file that somebody put there.
func ParseKey(timeline wire.ClusterID, key string) (e Extent, ok bool) {
	folders := strings.Split(key, "/")
	fields := strings.Split(folders[len(folders)-1], "-")
	at := slices.Index(KindNames, fields[0])
	if len(folders) < 4 || len(fields) != 6 || at <= 0 {
		return e, false
	}
	// A keyspace's key has five parts, with the name as the third. Another group's key has four.
	if len(folders) == 5 {
		e.Name = folders[2]
	}

	number := func(text string) int64 {
		n, _ := strconv.ParseInt(text, 10, 64) // A wrong number fails the comparison of keys below.
		return n
	}
	e.Kind, e.Group = Kind(at), wire.GroupID(number(folders[len(folders)-2]))
	e.From = wire.Index(number(fields[1]))
	e.To = wire.Index(number(fields[2]))
	e.Revision = number(fields[3])
	e.First, e.Last = number(fields[4]), number(fields[5])
	// Encoding e again must give the same key. That validates all of its parts.
	return e, e.Key(timeline) == key
}

// IntentsFolder returns the folder of the intents, which announce uploads to the groups' folders.
func IntentsFolder(timeline wire.ClusterID) string { return timeline.String() + "/intents/" }

// IntentKey returns the key of the intent that announces the upload of e. It spells out the extent
// as the object's own key does, but with dots for the slashes:
//
//	TIMELINE/intents/NAME.GROUP.KIND-FROM-TO-REVISION-FIRST-LAST
//
// The intents of a group that is not a keyspace omit NAME and its dot.
func (e Extent) IntentKey(timeline wire.ClusterID) string {
	below := strings.TrimPrefix(e.Key(timeline), KeyspacesFolder(timeline, ""))
	below = strings.TrimPrefix(below, GroupsFolder(timeline))
	return IntentsFolder(timeline) + strings.ReplaceAll(below, "/", ".")
}

// ParseIntentKey is the reverse of IntentKey. It reports false for any other key.
func ParseIntentKey(timeline wire.ClusterID, key string) (Extent, bool) {
	below := strings.ReplaceAll(path.Base(key), ".", "/")
	if e, ok := ParseKey(timeline, KeyspacesFolder(timeline, "")+below); ok {
		return e, true
	}
	return ParseKey(timeline, GroupsFolder(timeline)+below)
}

// CatalogDigestKey returns the key of the digest of the catalog that was saved last.
func CatalogDigestKey(timeline wire.ClusterID) string { return timeline.String() + "/digests/catalog" }

// ProbesFolder returns the folder in which the nodes try whether they can use the bucket.
func ProbesFolder(timeline wire.ClusterID) string { return timeline.String() + "/probes/" }

// ProbeKey returns the key for a new probe.
func ProbeKey(timeline wire.ClusterID) string {
	return ProbesFolder(timeline) + strings.ToLower(rand.Text())
}

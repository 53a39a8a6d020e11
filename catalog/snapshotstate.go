package catalog

import (
	"fmt"
	"io"
	"maps"
	"slices"

	"flotilla/raft/wire"
)

// snapshotPathInErrors is what errors show in place of a file's path, if the state that they are
// about comes from a snapshot.
const snapshotPathInErrors = "group 0's state in a snapshot"

// WriteState writes group 0's part of s as the body of a snapshot (FORMAT.md, "group
// 0's state").
//
// A catalog is stored as records, each with a key. Most are shared: they are group 0's state, and
// the same on all nodes. A node's own records (ownKeys), with its identity and its count of starts,
// are in no snapshot.
//
// The state is written in the oldest format that can hold it, so that older versions can read it.
// In rising order these are formatWithoutImports, sharedFormat, formatWithKeyspaces, and then one
// for each upgrade level, from formatUpgraded on.
//
// Equal states give equal bytes. So the applied index is left out, because nodes with the same
// state may have different applied indexes, depending on how they count entries without commands.
// The snapshot's header has that index.
func (s *View) WriteState(w io.Writer) (int64, error) {
	shared := *s
	shared.Applied = 0
	// From upgrade level 3 on (Upgraded), levelFormatOr below replaces this choice by the level's
	// format.
	format := sharedFormat
	keys := slices.Sorted(slices.Values(s.sharedKeys()))
	if s.UsesKeyspaces {
		format = formatWithKeyspaces
	} else if len(s.Imports) == 0 && !s.Upgraded { // the form that released versions write
		format = formatWithoutImports
		keys = slices.DeleteFunc(keys, func(key string) bool { return key == keyImports })
	}

	// The body is one array: the format, and then a key and a body for each record, sorted by key.
	b := wire.AppendUint(wire.AppendArray(nil, 1+2*len(keys)), s.levelFormatOr(uint64(format)))
	for _, key := range keys {
		b = wire.AppendBytes(wire.AppendString(b, key), shared.appendRecord(nil, key))
	}
	if len(b) > MaxState {
		return 0, fmt.Errorf("the state of group 0 is %d bytes, but the limit for its snapshot is %d", len(b), MaxState)
	}
	n, err := w.Write(b)
	return int64(n), err
}

// Restore replaces group 0's state by that of a snapshot, and sets the applied index to at, in one
// transaction. The node's own records stay. Restore refuses an invalid state, a state that is not
// newer than the present one (ErrOlder), and an unknown format (*FormatError). After ErrFenced,
// which means that writing the file has failed, the outcome is unknown. Any other error leaves the
// catalog unchanged.
func (c *Catalog) Restore(at wire.Index, state io.Reader) error {
	r, err := splitSnapshot(state)
	if err != nil {
		return fmt.Errorf("restore metadata as of %d: %w", at, err)
	}
	return c.change("restore metadata", func(was View) (View, error) {
		// Born says that this node has been bootstrapped, and so has its own records.
		if !was.Born {
			return was, ErrUnborn
		}
		return was.withSharedRecords(at, r)
	})
}

// Restored returns the view that Catalog.Restore would produce. It changes neither s nor any file.
func (s *View) Restored(at wire.Index, state io.Reader) (View, error) {
	r, err := splitSnapshot(state)
	if err != nil {
		return *s, fmt.Errorf("restore metadata as of %d: %w", at, err)
	}
	return s.withSharedRecords(at, r)
}

// ReadState reads and validates the output of WriteState. at becomes the view's applied index. The
// view belongs to no node, so its Identity is zero, and Born, which says that a node has been
// bootstrapped, is false. An error is a *FormatError, a *CorruptionError, or an error of
// the reader.
func ReadState(at wire.Index, state io.Reader) (*View, error) {
	all, err := splitSnapshot(state)
	if err != nil {
		return nil, err
	}

	// decodeRecords expects a node's own records too. Supply empty ones, and clear their fields
	// afterwards.
	noNode := View{Born: true}
	s, err := decodeRecords(noNode.withOwnRecords(all))
	if err != nil {
		return nil, withPath(err, snapshotPathInErrors)
	}
	if err := s.validateShared(); err != nil {
		return nil, withPath(&CorruptionError{Reason: "it is invalid", Cause: err}, snapshotPathInErrors)
	}

	s.Born = false
	s.Identity = Identity{}
	s.Incarnation = 0
	s.Applied = at
	return s, nil
}

// splitSnapshot splits the output of WriteState into records. A state in formatWithoutImports gets
// an empty record of imports, which turns it into sharedFormat.
func splitSnapshot(state io.Reader) (records, error) {
	b, err := io.ReadAll(io.LimitReader(state, MaxState+1))
	if err != nil {
		return nil, err
	}

	r := wire.NewReader(b)
	if len(b) > MaxState {
		r.Fail("state of group 0", wire.ErrLimit)
	}

	format, all := readFormatAndRecords(r)
	if format == formatWithoutImports {
		format, all[keyImports] = sharedFormat, wire.AppendArray(nil, 0)
	}
	if r.Err() == nil && format > newestFormat() {
		return nil, &FormatError{Path: snapshotPathInErrors, Found: format, Known: newestFormat()}
	}
	// Below formatUpgraded, a state has a record of keyspaces if and only if its format is
	// formatWithKeyspaces. In later formats the record is optional.
	_, hasKeyspaces := all[keyKeyspaces]
	needsKeyspaces := format == formatWithKeyspaces
	if format < formatUpgraded && hasKeyspaces != needsKeyspaces {
		r.Fail("record of keyspaces", wire.ErrInvalid)
	}
	all[keyFormat] = wire.AppendUint(nil, format)
	return all, r.Done()
}

// readFormatAndRecords reads the array that WriteState writes, and leaves any error in r.
//
// The array has the format and then pairs of key and body, so its length is odd. The keys must be
// sorted, and must not name a record that belongs to a single node.
func readFormatAndRecords(r *wire.Reader) (uint64, records) {
	n := r.ArrayLen(1 + 2*maxRecords)
	all := records{}
	last := ""
	format := r.Uint()
	for range (n - 1) / 2 {
		key, body := r.String(maxText), r.Bytes()
		if key <= last || key == keyFormat || slices.Contains(ownKeys, key) {
			r.Fail(fmt.Sprintf("record %q", key), wire.ErrInvalid)
		}
		last, all[key] = key, body
	}
	if n%2 == 0 {
		r.Fail("records", wire.ErrInvalid)
	}
	return format, all
}

// withOwnRecords returns the records in shared, which are group 0's state, together with the own
// records of the node whose view is s.
func (s *View) withOwnRecords(shared records) records {
	own, all := recordsWith(s, nil), maps.Clone(shared)
	for _, key := range ownKeys {
		all[key] = own[key]
	}
	return all
}

// withSharedRecords returns s with group 0's state replaced by the records in shared, and with the
// applied index at. It fails unless that state is valid and newer than s.
func (s *View) withSharedRecords(at wire.Index, shared records) (View, error) {
	next, err := parseState(s.withOwnRecords(shared))
	if err != nil {
		return *s, withPath(err, snapshotPathInErrors)
	}
	next.Format, next.Applied = s.Format, at
	if err := next.checkNewerThan(s); err != nil {
		return *s, err
	}
	return *next, nil
}

// checkNewerThan returns an error unless s is a later state of the same cluster than was. The
// Settings must be equal, the applied index must be higher, and neither the epoch nor a version may
// be lower.
func (s *View) checkNewerThan(was *View) error {
	if s.Settings != was.Settings {
		return fmt.Errorf("it belongs to another cluster: %d groups of %d replicas instead of %d of %d",
			s.Settings.Groups, s.Settings.Replication, was.Settings.Groups, was.Settings.Replication)
	}
	if s.Applied <= was.Applied || s.Epoch < was.Epoch || s.EpochTerm < was.EpochTerm ||
		s.Topology.Version < was.Topology.Version || s.Routing.Version < was.Routing.Version {
		return fmt.Errorf("%w: applied %d, epoch %d of term %d, topology %d, routing %d; here %d, %d of %d, %d, %d",
			ErrOlder,
			s.Applied, s.Epoch, s.EpochTerm, s.Topology.Version, s.Routing.Version,
			was.Applied, was.Epoch, was.EpochTerm, was.Topology.Version, was.Routing.Version)
	}
	return nil
}

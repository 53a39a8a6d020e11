package machinestate

import (
	"bytes"
	"errors"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"

	"flotilla/internal/format/level"
	"flotilla/internal/format/record"
	"flotilla/internal/sys/fileutil"
)

// kindsFile is the file in the data directory that says since which machine version the programs
// that have run there have each kind. It describes the programs and not the data, so it stays when
// the data is set aside.
const kindsFile = "kinds"

// kindsFormat returns the number of the file's format. It is written at every upgrade level.
func kindsFormat() uint64 { return level.MinServing.Format(kindsFile) }

// kindsRecord is the content of kindsFile after the format number.
type kindsRecord struct {
	Kinds []kindSince // sorted by name
}

type kindSince struct {
	Name    string
	Version uint32
}

var kindsCodec record.Codec

// NoteKinds records that a program of this machine version has these kinds. It returns the lowest
// version at which the node has had each kind, even if the record cannot be written.
//
// Without a record, no kind is known to be new, and all get the version 0. But if wouldBeRecorded
// is set, a missing record shows that the earlier programs had no kinds.
func NoteKinds(dir string, kinds []string, version uint32, wouldBeRecorded bool) (map[string]uint32, error) {
	path := filepath.Join(dir, kindsFile)
	var before kindsRecord
	stored, err := os.ReadFile(path)
	knowsEarlier := wouldBeRecorded && errors.Is(err, fs.ErrNotExist)
	if err == nil {
		knowsEarlier = kindsCodec.Unmarshal(stored, &before, kindsFormat()) == nil
	}
	if !knowsEarlier {
		before, version = kindsRecord{}, 0
	}

	since := map[string]uint32{}
	for _, k := range before.Kinds {
		since[k.Name] = k.Version
	}
	for _, name := range kinds {
		if earlier, found := since[name]; !found || version < earlier {
			since[name] = version
		}
	}

	var now kindsRecord
	for _, name := range slices.Sorted(maps.Keys(since)) {
		now.Kinds = append(now.Kinds, kindSince{name, since[name]})
	}
	content := kindsCodec.Append(nil, &now, kindsFormat())
	if bytes.Equal(content, stored) {
		return since, nil
	}
	return since, fileutil.WriteAtomic(path, content)
}

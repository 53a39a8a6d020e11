package logstore

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"math"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"flotilla/raft/logstore/journal"
)

// This file finds the segments in a directory, and replays their journals. To replay is to read the
// log when the store is opened, and to rebuild the index of each group's entries.
//
// A segment is a bbolt file with a journal beside it. Each commit writes one numbered blob, which
// normally goes to the journal first, and reaches the bbolt file later.
//
// After a crash, a segment's journal may hold blobs that never reached its bbolt file. They are not
// copied anywhere: the journal stays a read-only part of its segment and is removed with it. So
// opening the log needs no free space, and offline tools can read the log in the same way.

// replayDir replays all segments in dir, and returns the highest segment number in use.
func (r *replay) replayDir(dir string) (last uint32, err error) {
	names, err := r.fs.list(dir)
	if err != nil {
		return 0, fmt.Errorf("list log directory: %w", err)
	}

	nums, journals := r.classifyFiles(dir, names)
	if len(nums) > 0 {
		last = nums[len(nums)-1]
	}
	if last == math.MaxUint32 {
		return 0, &FormatError{File: segmentName(last), Detail: "segment numbers are used up"}
	}

	for _, num := range nums {
		if err := r.replayFile(num, filepath.Join(dir, segmentName(num))); err != nil {
			return 0, err
		}
	}

	// Check the journals whose bbolt file is missing, or was found empty and is listed as a
	// leftover.
	for _, num := range journals {
		path := filepath.Join(dir, segmentName(num))
		if !slices.Contains(nums, num) || slices.Contains(r.leftovers, path) {
			if err := r.checkOrphanJournal(num, path); err != nil {
				return 0, err
			}
		}
	}
	return last, nil
}

// classifyFiles returns the segment numbers of the bbolt files among names, in rising order, and
// those of the journals. It lists temporary files as leftovers, which Open removes.
func (r *replay) classifyFiles(dir string, names []string) (boltFiles, journals []uint32) {
	for _, name := range names {
		if num, ok := segmentNumber(name); ok {
			boltFiles = append(boltFiles, num)
		} else if num, ok := journalNumber(name); ok {
			journals = append(journals, num)
		} else if filepath.Ext(name) == tmpSuffix {
			r.leftovers = append(r.leftovers, filepath.Join(dir, name))
		}
	}
	slices.Sort(boltFiles)
	return boltFiles, journals
}

// journalNumber is like segmentNumber, for the name of a journal.
func journalNumber(name string) (uint32, bool) {
	stem, isJournal := strings.CutSuffix(name, journalSuffix)
	if !isJournal {
		return 0, false
	}
	return segmentNumber(stem + segmentSuffix)
}

// checkOrphanJournal checks a journal whose bbolt file, at path, is missing or empty. If the
// journal has a blob that is newer than all that were replayed, the bbolt file was in use and is
// lost, so any group may have lost data (suspectAll). Otherwise a crash interrupted the creation or
// removal of the segment, and the journal is a leftover.
func (r *replay) checkOrphanJournal(num uint32, path string) error {
	f, err := r.fs.open(journalPath(path), os.O_RDONLY)
	if err != nil {
		return err
	}

	// image is the journal's content. image.Newest is its highest sequence number, or 0 if it has
	// no blob. r.next, the sequence number that the replay expects next, is 0 too if no segment was
	// replayed, so compare with at least 1.
	image, err := readJournal(f, num)
	err = errors.Join(err, f.Close())
	if err != nil {
		return err
	}
	if image.Newest() < max(r.next, 1) {
		r.leftovers = append(r.leftovers, f.Name())
	} else {
		r.suspectAll(&CorruptionError{
			File:   path,
			Key:    "meta",
			Detail: "the file is missing or empty, and its journal has records",
		})
	}
	return nil
}

func readJournal(f *os.File, num uint32) (journal.Image, error) {
	b, err := io.ReadAll(io.NewSectionReader(f, 0, maxJournalBytes))
	return journal.Image{ID: num, Bytes: b}, err
}

// replayJournal replays the blobs in seg's journal that never reached bbolt. file has the segment's
// open files, and file.journal is nil if there is no journal. end is a record from the bbolt file
// that gives the sequence number of the first of those blobs (next), and its position in the
// journal (cursor).
func (r *replay) replayJournal(seg *segment, file *sealed, end endRecord) error {
	// end.final says that all blobs have reached bbolt, so that the journal is not needed.
	path := journalPath(seg.path)
	switch {
	case end.final && file.journal != nil:
		r.leftovers = append(r.leftovers, path)
		return nil
	case end.final:
		return nil
	case file.journal == nil:
		r.suspectAll(&CorruptionError{
			File:   path,
			Key:    blobName(r.next),
			Detail: "the file is missing",
		})
		return nil
	}

	image, err := readJournal(file.journal, seg.num)
	if err != nil {
		return err
	}

	// Scan returns the positions of the blobs, up to any damage. file keeps them for later reads.
	var damage error
	file.journalled, damage = image.Scan(end.cursor, end.next)
	// journalSeg stands in for seg, so that errors name the journal's file
	journalSeg := &segment{num: seg.num, path: path}
	content := bytes.NewReader(image.Bytes)
	for _, rec := range file.journalled {
		blob, err := rec.Read(content, 0, int64(rec.Len))
		if err == nil {
			// replayBlob expects a blob with the key under which bbolt would store it. Its second
			// argument is an exclusive upper bound for the sequence number.
			err = r.replayBlob(journalSeg, rec.Seq+1, sequenceKey(rec.Seq), blob)
		}
		if err != nil {
			return err
		}
	}

	seg.blobBytes += journalSeg.blobBytes
	seg.bytes += int64(len(image.Bytes))
	if damage != nil {
		r.suspectAll(&CorruptionError{File: path, Key: blobName(r.next), Detail: damage.Error()})
	}
	return nil
}

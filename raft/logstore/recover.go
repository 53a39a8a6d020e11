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

// This file finds the segments in a directory, and replays their journals.
//
// The log is a series of segments, each of which is a bbolt file with a journal beside it. Each
// commit writes one blob, and blobs are numbered by a sequence that continues across segments. A
// blob normally goes to the journal first, and reaches the bbolt file later. A replay reads the
// segments oldest first, and r.next is the sequence that it expects next. Files that hold nothing
// of use are listed in r.leftovers, to be removed.
//
// After a crash, a segment's journal may hold blobs that never reached its bbolt file. They are not
// copied anywhere: the journal stays a read-only part of its segment and is removed with it. So a
// start needs no free space, and offline tools read the log just as a start does.

// replayDir replays all segments in dir, and returns the highest segment number in use.
func (r *replay) replayDir(dir string) (last uint32, err error) {
	names, err := r.fs.list(dir)
	if err != nil {
		return 0, fmt.Errorf("list log directory: %w", err)
	}

	// Sort the names into bbolt files and journals, both by segment number, and temporary files.
	var nums, journals []uint32
	for _, name := range names {
		stem, isJournal := strings.CutSuffix(name, journalSuffix)
		if num, ok := segmentNumber(name); ok {
			nums = append(nums, num)
			last = max(last, num)
		} else if num, ok := segmentNumber(stem + segmentSuffix); ok && isJournal {
			journals = append(journals, num)
		} else if filepath.Ext(name) == tmpSuffix {
			r.leftovers = append(r.leftovers, filepath.Join(dir, name))
		}
	}
	if last == math.MaxUint32 {
		return 0, &FormatError{File: segmentName(last), Detail: "segment numbers are used up"}
	}

	slices.Sort(nums)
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

// checkOrphanJournal checks a journal whose bbolt file, at path, is missing or empty. If the
// journal has a blob that is newer than all that were replayed, the bbolt file was in use and is
// lost. All groups then become suspect, which means that any of them may have lost data. Otherwise
// a crash interrupted the preparation or removal of the segment, and the journal is a leftover.
func (r *replay) checkOrphanJournal(num uint32, path string) error {
	f, err := r.fs.open(journalPath(path), os.O_RDONLY)
	if err != nil {
		return err
	}

	// image.Newest is the journal's highest sequence, or 0 if it has no blob. r.next is 0 too if no
	// segment was replayed, so compare with at least 1.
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

// journal replays the blobs in seg's journal that never reached bbolt. file has the segment's open
// files. end is the end record of the bbolt file, which says where in the journal those
// blobs begin.
func (r *replay) journal(seg *segment, file *sealed, end endRecord) error {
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

	// Scan returns the blobs up to any damage. file keeps their places, for later reads.
	var damage error
	file.journalled, damage = image.Scan(end.cursor, end.next)
	part := &segment{num: seg.num, path: path} // so that errors name the journal's file
	content := bytes.NewReader(image.Bytes)
	for _, rec := range file.journalled {
		blob, err := rec.Read(content, 0, int64(rec.Len))
		if err == nil {
			// r.blob expects a blob as bbolt stores it, under a key. It accepts only sequences
			// below its second argument, so pass the one after this blob's.
			err = r.blob(part, rec.Seq+1, sequenceKey(rec.Seq), blob)
		}
		if err != nil {
			return err
		}
	}

	seg.blobBytes += part.blobBytes
	seg.bytes += int64(len(image.Bytes))
	if damage != nil {
		r.suspectAll(&CorruptionError{File: path, Key: blobName(r.next), Detail: damage.Error()})
	}
	return nil
}

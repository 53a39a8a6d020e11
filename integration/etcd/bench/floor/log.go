package main

import (
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"
)

const (
	logBytes   = 8 << 20
	blockBytes = 4 << 10
)

// logFile is a ring of blocks that have all been written before, like flotilla's journal. So a sync
// has only data to write, and nothing for the file system's own journal.
type logFile struct {
	file   *os.File
	offset int64
}

var zeros [blockBytes]byte

func createLog(dir string) (*logFile, error) {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, err
	}
	file, err := os.Create(filepath.Join(dir, "log"))
	if err != nil {
		return nil, err
	}
	// One large write would get large pages in the cache, which make each later sync dearer.
	for range logBytes / blockBytes {
		if _, err := file.Write(zeros[:]); err != nil {
			return nil, err
		}
	}
	return &logFile{file: file}, file.Sync()
}

// write makes data durable. It pads data to whole blocks, in data's spare capacity if it can.
func (l *logFile) write(data []byte) error {
	data = append(data, zeros[:-len(data)&(blockBytes-1)]...)
	if l.offset+int64(len(data)) > logBytes {
		l.offset = 0
	}
	if _, err := l.file.WriteAt(data, l.offset); err != nil {
		return err
	}
	l.offset += int64(len(data))
	return unix.Fdatasync(int(l.file.Fd()))
}

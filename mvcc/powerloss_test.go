//go:build integration

package mvcc_test

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"syscall"
	"testing"

	"flotilla"
	"flotilla/mvcc"
)

const page = 4096

// disk knows what a replica has synced. Before each sync it checks what a loss of power
// could leave.
type disk struct {
	requestGen
	t        *testing.T
	r, after *replica
	files    []*diskFile
	named    *diskFile      // has the replica's path in the synced directory
	promised flotilla.Index // was called durable
	states   [][]byte       // by index
}

type diskFile struct {
	fd     *os.File
	synced []byte // what the disk has
}

func (k *disk) find(info os.FileInfo, err error) *diskFile {
	for _, f := range k.files {
		if own, _ := f.fd.Stat(); err == nil && os.SameFile(own, info) {
			return f
		}
	}
	return nil
}

// writeBack returns what the disk has after write has handled each dirty page.
func (k *disk) writeBack(f *diskFile, write func(to, from []byte)) []byte {
	content, err := io.ReadAll(io.NewSectionReader(f.fd, 0, 1<<30))
	must(k.t, err)
	stored := make([]byte, len(content))
	copy(stored, f.synced)
	for at := 0; at < len(content); at += page {
		if end := min(at+page, len(content)); !bytes.Equal(content[at:end], stored[at:end]) {
			write(stored[at:end], content[at:end])
		}
	}
	return stored
}

// tear writes a page, a part of it, nothing or garbage.
func (k *disk) tear(to, from []byte) {
	copy(to, [][]byte{from, from[:k.IntN(len(from))], nil, bytes.Repeat([]byte{0xa5}, page)}[k.IntN(4)])
}

func (k *disk) syncFile(fd *os.File) error {
	k.losePower()
	f := k.find(fd.Stat())
	if f == nil {
		own, err := os.Open(fd.Name())
		if os.IsNotExist(err) { // a scratch file has no name, so a crash leaves nothing of it
			return nil
		}
		must(k.t, err)
		k.t.Cleanup(func() { own.Close() })
		f = &diskFile{fd: own}
		k.files = append(k.files, f)
	}
	if k.one(15) {
		f.synced = k.writeBack(f, k.tear)
		// as in Linux, no later sync writes what a failed one has dropped
		_, err := fd.WriteAt(f.synced, 0)
		must(k.t, err)
		return syscall.ENOSPC
	}
	f.synced = k.writeBack(f, func(to, from []byte) { copy(to, from) })
	return nil
}

func (k *disk) syncDir(string) error {
	k.losePower()
	k.named = k.find(os.Stat(k.r.path()))
	return nil
}

func (k *disk) losePower() {
	var left []byte
	if f := []*diskFile{k.named, k.find(os.Stat(k.r.path()))}[k.IntN(2)]; f != nil {
		left = k.writeBack(f, k.tear)
		if k.one(3) {
			left = left[:min(len(left), len(f.synced))]
		}
	}
	must(k.t, os.WriteFile(k.after.path(), left, 0o600))
	if at := k.after.make(1).index; at < k.promised || !bytes.Equal(k.after.state(), k.states[at]) {
		k.t.Fatalf("the state at %d is wrong, or older than %d", at, k.promised)
	}
}

// retry repeats f while syncs fail.
func (k *disk) retry(f func() error) {
	err := f()
	for errors.Is(err, flotilla.ErrNoSpace) {
		err = f()
	}
	must(k.t, err)
}

func TestPowerLossAndFailedSyncsLeaveAnEarlierState(t *testing.T) {
	for seed := range *seeds / 2 {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			reference := start(t, mvcc.Options{})
			r := start(t, mvcc.Options{FlushBytes: 512 << (seed % 3)})
			k := &disk{
				Rand:   rand.New(rand.NewPCG(seed, 1)),
				t:      t,
				r:      r,
				after:  start(t, mvcc.Options{}),
				states: [][]byte{reference.state()},
			}
			r.store.ReplaceSyncs(k.syncFile, k.syncDir)
			for range 30 {
				batch := make([][]byte, 1+k.IntN(4))
				for i := range batch {
					batch[i] = k.command()
					reference.apply(batch[i])
					k.states, k.revision = append(k.states, reference.state()), reference.Summary().Revision
				}
				if k.one(15) {
					k.retry(func() error { return r.Restore(reference.index, bytes.NewReader(reference.state())) })
					r.index, k.promised = reference.index, reference.index
				} else {
					k.retry(func() error {
						_, err := r.try(batch...)
						return err
					})
				}

				r.tick(k.IntN(20))
				if k.one(4) {
					k.retry(r.Flush)
					k.promised = r.index
				}
				k.losePower()
			}
		})
	}
}

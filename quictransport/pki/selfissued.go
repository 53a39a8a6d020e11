package pki

import (
	"crypto/rand"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"flotilla/internal/sys/fileutil"
	"flotilla/raft/wire"
)

// EnsureCA makes a new CA in dir, unless dir exists. If several processes call it concurrently, all
// end up with the same CA.
func EnsureCA(dir, cluster string) error {
	dir = filepath.Clean(dir)
	if _, err := os.Lstat(dir); !errors.Is(err, fs.ErrNotExist) {
		return nil // LoadCA says what is wrong with it, if anything
	}

	ca, err := CreateCA(cluster)
	if err != nil {
		return err
	}

	parent := filepath.Dir(dir)
	if err := fileutil.MkdirAll(parent); err != nil {
		return fmt.Errorf("make CA: %w", err)
	}

	// Write the CA to a temporary directory and rename that. If several processes do so, only the
	// first rename succeeds.
	staged := dir + ".new-" + rand.Text()
	if err := fileutil.Mkdir(staged); err != nil {
		return fmt.Errorf("make CA: %w", err)
	}
	defer os.RemoveAll(staged)
	if err := ca.WriteDir(staged); err != nil {
		return err
	}

	if err := os.Rename(staged, dir); err != nil {
		if _, missing := os.Lstat(dir); missing != nil {
			return fmt.Errorf("make CA: %w", err)
		}
	}
	return fileutil.SyncDir(parent)
}

// SelfIssued returns the credentials of a node that has the CA's key in caDir, and so needs no
// certificate from anybody. They exist only in memory. Each Reload reads caDir again and issues new
// ones. All CAs in its ca.crt are trusted, so they can be rotated. hosts are those of IssueNode.
func SelfIssued(caDir, cluster string, id wire.NodeID, hosts ...string) (*Source, error) {
	if err := fileutil.MakeAbs(&caDir); err != nil {
		return nil, err
	}
	s := &Source{reload: func() (*Credentials, error) {
		ca, err := LoadCA(caDir)
		if e, ok := errors.AsType[*Error](err); ok && e.Fault == FaultMissing {
			e.advice = "the first node creates this directory if it does not exist, and so does `flotilla cert init`; on other machines, copy it from there"
		}
		if err != nil {
			return nil, err
		}
		trusted, err := readCertificates(filepath.Join(caDir, CAFile))
		if err != nil {
			return nil, err
		}
		b, err := ca.IssueNode(cluster, id, hosts, NodeValidity)
		if err != nil {
			return nil, err
		}
		return newCredentials(b.Name, b.chain(), b.key, trusted, sourceFiles{})
	}}
	first, err := s.reload()
	if err != nil {
		return nil, err
	}
	s.current.Store(first)
	return s, nil
}

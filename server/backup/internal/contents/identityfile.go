package contents

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"

	"filippo.io/age"
	"filippo.io/age/armor"

	"flotilla/internal/util/textutil"
	"flotilla/raft/wire"
	"flotilla/server/backup/internal/records"
)

const (
	// maxIdentityBytes is the largest allowed size of a file of private keys.
	maxIdentityBytes = 1 << 20
	// A private key of age begins with identityPrefix, and a file that age encrypted with
	// encryptedPrefix or armor.Header.
	identityPrefix, encryptedPrefix = "AGE-SECRET-KEY-", "age-encryption.org/"
)

// readIdentities returns the private keys in the file at path, which may be a pipe. It takes only
// the lines that have a key, because "age-keygen >key.txt 2>&1" adds one with the public key. Its
// errors never quote the file.
func readIdentities(path string) ([]age.Identity, error) {
	text, err := readIdentityText(path)
	if err != nil {
		return nil, fmt.Errorf("read the private keys in %s: %w", path, err)
	}
	var keys []string
	for line := range strings.Lines(text) {
		line = strings.Trim(strings.TrimSpace(line), `"'`)
		if strings.HasPrefix(line, identityPrefix) {
			keys = append(keys, line)
		}
	}
	if len(keys) == 0 {
		return nil, fmt.Errorf("%s has no private key of age, which is a line that begins with %s",
			path, identityPrefix)
	}
	identities, err := age.ParseIdentities(strings.NewReader(strings.Join(keys, "\n")))
	if err != nil {
		return nil, fmt.Errorf("%s has a damaged private key", path)
	}
	return identities, nil
}

func readIdentityText(path string) (string, error) {
	f, err := os.Open(path)
	if err != nil {
		return "", err
	}
	defer f.Close()

	r := bufio.NewReader(f)
	start, _ := r.Peek(len(armor.Header)) // a file may be shorter, and ReadAll reports other errors
	if bytes.HasPrefix(start, []byte(encryptedPrefix)) || string(start) == armor.Header {
		return "", errors.New("the file is encrypted: decrypt it with `age -d`")
	}
	return textutil.ReadAll(r, maxIdentityBytes)
}

// GroupKey returns the encryption key of the last snapshot of a group of kv, or nil if the snapshot
// is not encrypted. The encryption (age) gives each file a key of its own, so a node that gets this
// key can open nothing else. GroupKey learns the key by decrypting the snapshot through a
// keyRecorder.
func (r *Reader) GroupKey(ctx context.Context, id wire.GroupID) (fileKey []byte, _ error) {
	newest, found, err := r.NewestSnapshot(ctx, id)
	if err != nil || !found {
		return nil, err
	}
	private := r.Identities
	defer func() { r.Identities = private }()
	r.Identities = nil
	for _, identity := range private {
		r.Identities = append(r.Identities, keyRecorder{identity, &fileKey})
	}
	err = r.ReadPieces(ctx, []Piece{newest}, func(records.Extent, io.Reader) error { return nil })
	return fileKey, err
}

// keyRecorder wraps a private key, which age calls an identity. When it opens a file, it stores
// that file's key in fileKey.
type keyRecorder struct {
	age.Identity
	fileKey *[]byte
}

func (k keyRecorder) Unwrap(stanzas []*age.Stanza) ([]byte, error) {
	fileKey, err := k.Identity.Unwrap(stanzas)
	if err == nil {
		*k.fileKey = slices.Clone(fileKey)
	}
	return fileKey, err
}

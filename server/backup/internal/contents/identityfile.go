package contents

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"os"
	"strings"

	"filippo.io/age"
	"filippo.io/age/armor"

	"flotilla/internal/util/textutil"
)

const (
	// maxIdentityBytes is the largest allowed size of a file of private keys.
	maxIdentityBytes = 1 << 20
	// A private key of age begins with identityPrefix, and a file that age has encrypted with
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
		return nil, fmt.Errorf("%s has no private key of age, which is a line that begins with %s", path, identityPrefix)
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

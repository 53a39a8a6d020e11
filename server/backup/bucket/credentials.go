package bucket

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"regexp"
	"strings"
	"time"

	"github.com/minio/minio-go/v7/pkg/credentials"

	"flotilla/internal/util/textutil"
)

const (
	// This file finds the access key with which the backup signs its requests to S3. A key consists
	// of an id, a secret and, optionally, a session token. It comes from a file, from environment
	// variables, or from a cloud's metadata service.
	//
	// rereadAfter is how long a key from a file is used before the file is read again. So a new key
	// needs no restart.
	rereadAfter = time.Minute
	// maxCredentials bounds the size of a file of credentials, in bytes.
	maxCredentials = 64 << 10

	// These are the names of a key's three parts, as environment variables and in files.
	idName, secretName, tokenName = "AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN"
)

// assignment matches a line that sets one of the three variables of a key, in any of these forms:
//
//	aws_access_key_id = VALUE
//	export AWS_ACCESS_KEY_ID='VALUE'
//	set "AWS_ACCESS_KEY_ID=VALUE"
//	$env:AWS_ACCESS_KEY_ID="VALUE"
//
// Its first group is the variable's name, and its second the value, without straight or curly
// quotes. If the value has no quotes, a comment may follow it after a space.
var assignment = regexp.MustCompile(
	`(?i)^(?:export\s+|set\s+"?|\$env:)?(` + idName + `|` + secretName + `|` + tokenName + `)` +
		`[\s\pZ]*=[\s\pZ]*["'“”‘’]?([^\s\pZ"'“”‘’#;][^\s\pZ"'“”‘’]*)`,
)

// credentialsOf returns the S3 credentials that source names. source is the constant Metadata for
// the machine's metadata service, or the path of a file, or "" for the environment variables.
func credentialsOf(source string) (*credentials.Credentials, error) {
	switch id, secret := getenv(idName), getenv(secretName); {
	case source == Metadata:
		return credentials.NewIAM(""), nil
	case source != "":
		// Read the file now in any case, so that a bad one is reported immediately.
		key, err := readKey(source)
		// A pipe can be read only once, so its key is kept and never read again.
		if info, failure := os.Stat(source); failure == nil && !info.Mode().IsRegular() {
			return credentials.New(&credentials.Static{Value: key}), err
		}
		return credentials.New(&keyFile{path: source}), err
	case id == "" || secret == "":
		return nil, errors.New("no key for S3: name a file of credentials, or set " + idName + " and " + secretName)
	default:
		return credentials.NewStaticV4(id, secret, getenv(tokenName)), nil
	}
}

// getenv returns an environment variable without surrounding white space. A variable that was
// filled from a file often ends with a newline.
func getenv(name string) string { return strings.TrimSpace(os.Getenv(name)) }

// keyFile is a credentials.Provider that reads the key from a file. The S3 client asks it again
// whenever the embedded Expiry has passed.
type keyFile struct {
	credentials.Expiry
	path string
}

// Retrieve reads the key, and lets it expire after rereadAfter.
func (f *keyFile) Retrieve() (credentials.Value, error) {
	key, err := readKey(f.path)
	if err == nil {
		f.SetExpiration(time.Now().Add(rereadAfter), 0)
	}
	return key, err
}

// RetrieveWithCredContext is the same as Retrieve. credentials.Provider requires both.
func (f *keyFile) RetrieveWithCredContext(*credentials.CredContext) (credentials.Value, error) {
	return f.Retrieve()
}

// readKey reads the key from a file that has the form of ~/.aws/credentials, or consists of a
// shell's variable assignments. If the file has several [profiles], it takes "default". Its errors
// never include the file's content, which is secret.
//
// The S3 library's own parser for the first form is not used, because it would run any program that
// the file names.
func readKey(path string) (credentials.Value, error) {
	text, err := textutil.ReadFile(path, maxCredentials)
	if err != nil {
		return credentials.Value{}, fmt.Errorf("read the credentials: %w", err)
	}

	profiles := map[string]map[string]string{}
	profile := "default"
	for line := range strings.Lines(text) {
		line = strings.TrimSpace(line)
		if heading, ok := strings.CutPrefix(line, "["); ok {
			profile, _, _ = strings.Cut(heading, "]")
			profile = strings.TrimPrefix(strings.TrimSpace(profile), "profile ")
		} else if m := assignment.FindStringSubmatch(line); m != nil {
			if profiles[profile] == nil {
				profiles[profile] = map[string]string{}
			}
			profiles[profile][strings.ToUpper(m[1])] = m[2]
		}
	}

	// Take the profile "default", or the only profile whatever its name.
	chosen := profiles["default"]
	for _, only := range profiles {
		if len(profiles) == 1 {
			chosen = only
		}
	}
	if chosen == nil && len(profiles) > 1 {
		return credentials.Value{}, fmt.Errorf("%s has several profiles, and none is called default", path)
	}

	for _, name := range []string{idName, secretName} {
		if chosen[name] == "" {
			err = cmp.Or(err, fmt.Errorf("%s has no line that sets %s", path, strings.ToLower(name)))
		}
	}

	return credentials.Value{
		AccessKeyID:     chosen[idName],
		SecretAccessKey: chosen[secretName],
		SessionToken:    chosen[tokenName],
		SignerType:      credentials.SignatureV4,
	}, err
}

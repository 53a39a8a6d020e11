package bucket

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"os"
	"regexp"
	"strings"
	"time"

	"github.com/minio/minio-go/v7/pkg/credentials"
	"gopkg.in/ini.v1"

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

// iniOptions read a file like ~/.aws/credentials. A secret may have any character, so a comment
// begins only after a space, and not within double quotes.
var iniOptions = ini.LoadOptions{
	InsensitiveKeys:           true,
	IgnoreContinuation:        true,
	SkipUnrecognizableLines:   true,
	SpaceBeforeInlineComment:  true,
	UnescapeValueDoubleQuotes: true,
}

// strayPunctuation matches a value that seems to include a quote, a comment or a shell's semicolon.
var strayPunctuation = regexp.MustCompile(`^['“”‘’#;]|\s[#;]|;$`)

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

// readKey reads the key from a file that has the form of ~/.aws/credentials. Its errors never
// include the file's content, which is secret.
//
// The S3 library's own reader of such files is not used, because it would run any program that the
// file names.
func readKey(path string) (credentials.Value, error) {
	text, err := textutil.ReadFile(path, maxCredentials)
	if err != nil {
		return credentials.Value{}, fmt.Errorf("read the credentials in %s: %w", path, err)
	}
	file, err := ini.LoadSources(iniOptions, []byte(text))
	if err != nil { // The parser's error quotes the line.
		return credentials.Value{}, fmt.Errorf("%s has a quote or a [profile] that is not closed or is empty", path)
	}
	profile, found := chooseProfile(file)
	if !found {
		return credentials.Value{}, fmt.Errorf("%s has several profiles, and none is called default", path)
	}

	value := func(variable string) string {
		name := strings.ToLower(variable)
		v := profile[name]
		if v == "" && variable != tokenName {
			err = cmp.Or(err, fmt.Errorf("%s has no line `%s = ...` in its default profile", path, name))
		} else if strayPunctuation.MatchString(v) && !strings.Contains(text, `"`+v+`"`) {
			err = cmp.Or(err, fmt.Errorf("%s: it is unclear where %s ends: put it in straight double quotes",
				path, name))
		}
		return v
	}
	key := credentials.Value{
		AccessKeyID:     value(idName),
		SecretAccessKey: value(secretName),
		SessionToken:    value(tokenName),
		SignerType:      credentials.SignatureV4,
	}
	return key, err
}

// chooseProfile returns the values of the profile "default", or of the only profile whatever its
// name. Lines above the first heading belong to "default".
func chooseProfile(file *ini.File) (values map[string]string, found bool) {
	profiles := map[string]map[string]string{}
	for _, section := range file.Sections() {
		name := strings.TrimPrefix(strings.TrimSpace(section.Name()), "profile ")
		if name == ini.DefaultSection { // The library makes this section for every file.
			if len(section.Keys()) == 0 {
				continue
			}
			name = "default"
		}
		values = section.KeysHash()
		if earlier, twice := profiles[name]; twice {
			maps.Copy(earlier, values)
			values = earlier
		}
		profiles[name] = values
	}
	if len(profiles) > 1 {
		values, found = profiles["default"]
		return values, found
	}
	return values, true
}

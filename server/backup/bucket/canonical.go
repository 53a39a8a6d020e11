package bucket

import (
	"cmp"
	"net/url"
	"path/filepath"
	"strings"
)

// Canonical returns a text that is equal for all spellings of l that Open treats alike, such as a
// path with and without a slash at its end. It makes no request, so a symbolic link or a server's
// other name gives another text. It is exported for flotilla's own packages.
func (l Location) Canonical() string {
	if l.URL == "" {
		return ""
	}
	if !IsS3(l.URL) {
		return filepath.Clean(l.URL)
	}
	name, prefix := splitS3(l.URL)
	return serverOf(l.Endpoint) + "/" + name + "/" + prefix
}

// splitS3 returns the parts of s3://NAME/PREFIX. The prefix is empty, or ends with a slash.
func splitS3(url string) (name, prefix string) {
	name, prefix, _ = strings.Cut(url[len("s3://"):], "/")
	prefix = strings.Trim(prefix, "/")
	if prefix != "" {
		prefix += "/"
	}
	return name, prefix
}

// serverOf returns the scheme and host of an endpoint in lower case, and its port unless that is
// the default.
func serverOf(endpoint string) string {
	u, err := url.Parse(cmp.Or(endpoint, amazon))
	if err != nil {
		return endpoint
	}
	defaultPort := ":443"
	if u.Scheme == "http" {
		defaultPort = ":80"
	}
	return u.Scheme + "://" + strings.ToLower(strings.TrimSuffix(u.Host, defaultPort))
}

package linkwire

import (
	"net/url"
	"slices"
	"strings"
)

// FollowsOriginal reports whether a link with these URLs leads to the original of the keyspace
// name. That is the keyspace of the same name at the cluster whose addresses are site.
//
// If the URLs name no keyspace, the link's credentials choose one. It is taken for the original,
// unless the caller knows better from the ids that the link has pinned (isAnother).
func FollowsOriginal(urls, site []string, name string, isAnother bool) bool {
	if !ShareAMember(urls, site) {
		return false
	}
	// All URLs of a link name the same keyspace.
	if _, keyspace, named := strings.Cut(urls[0], KeyspacePath); named {
		return keyspace == name
	}
	return !isAnother
}

// ShareAMember reports whether two lists of URLs have a host and port in common, and so lead to the
// same cluster. It ignores the URLs' paths, which name a keyspace.
func ShareAMember(a, b []string) bool {
	return slices.ContainsFunc(a, func(x string) bool {
		return slices.ContainsFunc(b, func(y string) bool { return hostOf(x) == hostOf(y) })
	})
}

func hostOf(endpoint string) string {
	if u, err := url.Parse(endpoint); err == nil && u.Host != "" {
		return u.Host
	}
	return endpoint
}

package source

import (
	"cmp"
	"fmt"
	"net"
	"net/netip"
	"net/url"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"unicode"
)

const defaultPort = "2379"

var hostName = regexp.MustCompile(`^[a-z0-9_][a-z0-9_.-]{0,252}$`)

// ParseEndpoints parses the URLs of an etcd's members, as a user has typed them. It returns them in
// the form SCHEME://HOST:PORT, without duplicates. It is lenient about the input:
//   - Commas, semicolons, spaces and quotes all separate URLs.
//   - The port defaults to 2379.
//   - A URL without a scheme gets the scheme of the other URLs. If none has a scheme, it is https
//     if withTLS is set, and http otherwise.
//   - A URL may end in "/keyspace/NAME" (KeyspacePath), to choose a keyspace of flotilla.
//
// The URLs may be for a link, by which a keyspace follows a source, or for a command that connects
// to an etcd itself. The two need different phrases in an error, such as "the source". So the text
// of an error is a function of a wording, which holds those phrases.
func ParseEndpoints(typed []string, withTLS bool) ([]string, error) {
	all := strings.Join(typed, ",")
	// Refuse a user, a password or a query. Check that before the text is split, because a password
	// may contain separators.
	if strings.ContainsAny(all, "@?") {
		return nil, refuseInput(func(w wording) string {
			return w.aSource + "'s URL cannot have a user, a password or a query: " +
				"put the files `user` and `password` into the directory of credentials"
		})
	}

	lower, scheme := strings.ToLower(all), "http"
	plain := strings.Contains(lower, "http://")
	secure := strings.Contains(lower, "https://")
	switch {
	case plain && secure:
		return nil, refuseInput(func(w wording) string {
			return w.theSource + "'s URLs mix http and https: use one scheme for all members"
		})
	case secure, withTLS && !plain:
		scheme = "https"
	}

	var endpoints []string
	for word := range strings.FieldsFuncSeq(all, separatesURLs) {
		if word == "[" || word == "]" { // the brackets of a list in JSON or YAML
			continue
		}
		endpoint, err := parseEndpoint(word, scheme)
		if err != nil {
			return nil, err
		}
		if !slices.Contains(endpoints, endpoint) {
			endpoints = append(endpoints, endpoint)
		}
		if len(endpoints) > maxEndpoints {
			return nil, refuseInput(func(w wording) string {
				return fmt.Sprintf("%s can have at most %d URLs", w.aSource, maxEndpoints)
			})
		}
	}

	if len(endpoints) == 0 {
		return nil, refuseInput(func(w wording) string {
			return w.theSource + " has no URL: name the client URLs of its members, such as https://etcd-1:2379"
		})
	}
	return endpoints, nil
}

// separatesURLs reports whether r separates URLs. Curly quotes and the byte order mark do too,
// because text that was pasted from a document or a file may have them.
func separatesURLs(r rune) bool {
	return unicode.IsSpace(r) || strings.ContainsRune(",;\"'“”‘’\ufeff", r)
}

// parseEndpoint returns one URL in its normal form. scheme is the scheme that all URLs must have.
func parseEndpoint(word, scheme string) (string, error) {
	refuseWith := func(why func(wording) string) (string, error) {
		return "", refuseInput(func(w wording) string {
			return fmt.Sprintf("%s's URL %.100q %s", w.theSource, word, why(w))
		})
	}
	refuse := func(why string) (string, error) {
		return refuseWith(func(wording) string { return why })
	}

	text := word
	if ip, err := netip.ParseAddr(text); err == nil && ip.Is6() {
		text = "[" + text + "]"
	}
	if !strings.Contains(text, "://") {
		text = scheme + "://" + text
	}

	u, err := url.Parse(text)
	switch {
	case strings.Contains(word, "="):
		// This is the form NAME=URL of etcd's --initial-cluster.
		return refuse("has a name before it: give only the members' client URLs, as for etcdctl --endpoints")
	case err != nil:
		return refuse("is not of the form https://HOST:PORT")
	case u.Scheme != scheme:
		return refuseWith(func(w wording) string { return "must begin with http:// or https://" + w.whyTCP })
	}

	path, valid := pathOf(u)
	if !valid || u.Fragment != "" {
		return refuse(
			"has a path: give only https://HOST:PORT, or https://HOST:PORT" + KeyspacePath +
				"NAME for a keyspace of flotilla",
		)
	}

	host := strings.ToLower(u.Hostname())
	if ip, err := netip.ParseAddr(u.Hostname()); err == nil {
		host = ip.String()
		if ip.IsUnspecified() {
			return refuseWith(func(w wording) string {
				return "is an address to listen on: give one at which " + w.weReach + " the member"
			})
		}
	} else if !hostName.MatchString(host) {
		return refuse("has no valid host name")
	}

	port, err := strconv.ParseUint(cmp.Or(u.Port(), defaultPort), 10, 16)
	if err != nil || port == 0 {
		return refuse("needs a port between 1 and 65535")
	}

	return (&url.URL{
		Scheme: scheme,
		Host:   net.JoinHostPort(host, strconv.FormatUint(port, 10)),
		Path:   path,
	}).String(), nil
}

package etcd

import (
	"cmp"
	"slices"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"flotilla"
	"flotilla/catalog"
	"flotilla/internal/admin/tenant/certauth"
	"flotilla/quictransport/pki"
)

var (
	errNotTrusted = status.Error(codes.PermissionDenied,
		"flotilla: this keyspace does not trust the CA of your certificate: check the host name and the login, or see `flotilla keyspace trust`")
	errNoHome = status.Error(codes.InvalidArgument,
		"flotilla: the CA of your certificate is bound to no keyspace: name one in the host name, or log in as USER@KEYSPACE")
	errNoBoundKeyspace = status.Error(
		codes.PermissionDenied,
		"flotilla: the keyspace that the CA of your certificate is bound to is gone or "+
			"does not trust it: name a keyspace in the host name, log in as USER@KEYSPACE, or see `flotilla keyspace trust --move-clients`",
	)
	errTwoKeyspaces = status.Error(codes.PermissionDenied, "flotilla: the request names different keyspaces")
)

// selectors are the facts about a call that decide its keyspace. etcd's API has no field for a
// keyspace, so a client can name one in these ways:
//   - Its certificate from this cluster's CA is limited to one keyspace (rights).
//   - It dials a host name that names the keyspace (host).
//   - Its URL has a path that names the keyspace (path). Only flotilla's own clients send one.
//   - It logs in as USER@KEYSPACE, or sends the token of such a login (login).
//
// Each of these names may be empty, and a client that names none reaches DefaultKeyspace.
//
// A client with a certificate from another CA (foreign) can only reach a keyspace that trusts that
// CA. Several keyspaces may trust one CA. The CA is therefore "bound" to one keyspace's name, and
// its clients reach that keyspace if they name none.
type selectors struct {
	// rights are what the connection's certificate allows. rights.Keyspace is set if the
	// certificate is for one keyspace.
	rights pki.Rights
	// host is the keyspace that the dialled host names, as shop.example.com names shop.
	// hostIsCertain is true if this name is certainly meant as a keyspace: the server has shown the
	// client that keyspace's own certificate.
	host          string
	hostIsCertain bool
	// path is the keyspace in the path of the URL. It is used in place of host.
	path string
	// login is the keyspace that a token or a login names.
	login string
	// foreign is true if the client's certificate is from another CA than the cluster's. Only then
	// are the next fields set:
	//   - trustedBy are the keyspaces that trust the CA.
	//   - boundKeyspace is the name that the CA is bound to, if that keyspace is among trustedBy.
	//   - isBound is true if the CA is bound to any name, even that of a keyspace which is gone or
	//     has stopped trusting it.
	foreign       bool
	trustedBy     []flotilla.GroupID
	boundKeyspace string
	isBound       bool
}

// selection is the result of selectKeyspace.
type selection struct {
	// naming is the keyspace, and the part of the request that has chosen it.
	naming
	// id is set only for a foreign certificate. For any other caller, selectKeyspace does not look
	// the name up, because the keyspace may be missing, or newer than this node's view of the
	// catalog.
	id flotilla.GroupID
	// host is selectors.host, or empty if that was ignored (hostCounts). It is set even if
	// selectKeyspace returns an error.
	host string
}

// selectKeyspace returns the keyspace of a call. It is an error if the certificate, the login and
// the path or host do not agree. A host that does not count here is checked later, against the
// keyspaces that exist (checkHosts). selectKeyspace has no side effects.
//
// These are examples with certificates from the cluster's CA, where shop and blog are keyspaces:
//
//	certificate   host    login   result
//	for shop      node1   -       shop
//	for shop      -       blog    errTwoKeyspaces
//	for all       shop    -       shop
//	for all       node1   blog    blog, because node1 is taken for the server's name
//	for all       shop    blog    errTwoKeyspaces
//	for all       -       -       DefaultKeyspace
func selectKeyspace(view *catalog.View, s selectors) (selection, error) {
	// A certificate that is only for reading metrics may use no keyspace.
	if s.rights.Scope == pki.ScopeMetrics {
		return selection{}, status.Error(codes.PermissionDenied, "flotilla: "+s.rights.Refusal("use a keyspace"))
	}
	var chosen selection
	if s.hostCounts(view) {
		chosen.host = s.host
	}

	var named naming
	for _, n := range [...]naming{
		{byCertificate, s.rights.Keyspace},
		{byLogin, s.login},
		{byPath, s.path},
		{byDialledHost, chosen.host},
	} {
		if n.contradicts(named) {
			return chosen, disagreement(named, n)
		}
		if named.keyspace == "" && n.keyspace != "" {
			named = n
		}
	}
	if !s.foreign {
		chosen.naming = cmp.Or(named, naming{byDefault, DefaultKeyspace})
		return chosen, nil
	}

	// A client that names no keyspace reaches the one that its CA is bound to, and never another in
	// its place.
	named = cmp.Or(named, naming{byAuthority, s.boundKeyspace})
	switch id, found := view.Keyspace(named.keyspace); {
	case found && slices.Contains(s.trustedBy, id):
		chosen.naming, chosen.id = named, id
		return chosen, nil
	case named.contradicts(naming{byAuthority, s.boundKeyspace}):
		return chosen, notTrusted(named, s.boundKeyspace)
	case named.keyspace != "" || len(s.trustedBy) == 0:
		// The keyspace of that name is missing or does not trust the CA, or no keyspace trusts it.
		return chosen, errNotTrusted
	case !s.isBound:
		// The client names no keyspace, and its CA has no home, so suggest naming one. Do not
		// suggest only that if the CA is bound. The client's own keyspace is then missing, and the
		// client must not be sent to another one that trusts the CA.
		return chosen, errNoHome
	}
	// The client names no keyspace. Some keyspace trusts its CA, but the CA is not bound to
	// that one.
	return chosen, errNoBoundKeyspace
}

// hostCounts reports whether the dialled host takes part in the choice. The difficulty is that a
// host name may be just the server's own name, and not that of a keyspace.
//   - With a certificate for one keyspace, or with a path, the host never chooses.
//   - A login chooses a keyspace, and so does a CA that only one keyspace trusts (otherChooses).
//     The host then counts only if hostIsCertain is set, or if a present or past keyspace has that
//     name. Any other name is taken for the server's own.
//   - Otherwise the host counts, so that a mistyped name fails instead of reaching another
//     keyspace.
func (s selectors) hostCounts(view *catalog.View) bool {
	if s.host == "" || s.rights.Keyspace != "" || s.path != "" {
		return false
	}
	otherChooses := s.login != "" || len(s.trustedBy) == 1
	return s.hostIsCertain || !otherChooses || certauth.IsKeyspaceName(view, s.host)
}

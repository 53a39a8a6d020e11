package etcd

import (
	"cmp"
	"net"
	"net/url"
	"slices"
	"strings"

	"flotilla"
	"flotilla/catalog"
	"flotilla/internal/admin/status/findings"
	"flotilla/internal/admin/tenant/certauth"
)

// This file derives the URLs of the member list. Clients replace their endpoints with them, so at
// each URL the client must reach the same keyspace again, and be shown a certificate that it can
// verify as it has verified this one. shownAt says what is shown at a host.
//
// A node knows only the addresses of its peers, and not their certificates. It takes them to be set
// up like itself: what holds for its own host here holds for a peer's host there. So the peers need
// not take part, and may be down or run another version.
//
// A member gets the first of these that works:
//  1. A host that is known to be its own (hostForms).
//  2. A name that the certificate lists beside the dialled one (siblingsOf).
//  3. The dialled host. That is right for a load balancer, but leaves a client with one node if
//     the name is that node's. The operator is then told (findings.EtcdMemberList).

// maxHostBytes is the length of the longest name in DNS. A client may send any text as its host,
// and status must not grow by it.
const maxHostBytes = 253

// member is a node that serves etcd's API in the same way as this one, with TLS or without.
type member struct {
	catalog.Node
	advertised url.URL
	// url is the result.
	url url.URL
}

// hostForm returns one of the hosts by which a node may be dialled, or "" if it has none such.
type hostForm func(*member) string

func advertisedHost(m *member) string { return hostOf(m.advertised.Host) }
func peerHost(m *member) string       { return hostOf(m.Addr) }

// urlChoice has what one client's URLs are derived from.
type urlChoice struct {
	// members are sorted by id. self is this node, whether or not it is among them.
	members []*member
	self    *member
	// host and port are what the client has dialled. port may be empty.
	host, port string
	// needsHost says that the host chooses the client's keyspace.
	needsHost bool
	// checked is false if the client checks no certificate against its host. Otherwise shown is
	// the one of certs that it has accepted.
	checked bool
	certs   serverCertificates
	shown   shownCertificate
	// isKeyspace reports whether a host with this first label would choose a keyspace.
	isKeyspace func(label string) bool
}

// listedMembers returns the nodes that have a client URL for this caller. This node always has one.
func (c *call) listedMembers() []*member {
	s := c.server
	view := s.host.View()
	dialled := url.URL{Host: firstAddress(c.hostHeader)}
	u := urlChoice{
		// TLS transmits no IP address, so that is taken from the host header.
		host:       cmp.Or(c.dialled(), hostOf(dialled.Host)),
		port:       dialled.Port(),
		needsHost:  c.needsHostName(),
		isKeyspace: func(label string) bool { return certauth.IsKeyspaceName(view, label) },
	}
	u.members, u.self = s.servingMembers()
	if !s.cfg.Plain {
		u.certs = s.serverCertificates()
		u.shown = u.certs.shownAt(c.dialled())
		u.checked = u.shown.covers(u.host)
	}

	u.assign()
	// A caller that no keyspace has let in must not be able to cause a finding.
	if c.keyspace.group != nil && len(u.host) <= maxHostBytes && u.leavesOneNode() {
		s.recordNotice(notice{findings.EtcdMemberList, c.keyspace.name, u.host})
	}

	if u.self.url.Host == "" && u.self.ID != 0 && u.self.State != catalog.NodeRemoved {
		u.self.url = c.dialledURL()
		at, _ := slices.BinarySearchFunc(u.members, u.self.ID, func(m *member, id flotilla.NodeID) int {
			return cmp.Compare(m.ID, id)
		})
		return slices.Insert(u.members, at, u.self)
	}
	return u.members
}

// servingMembers returns the nodes that advertise a URL, and this node. It leaves out a node that
// uses TLS while this one does not, or the reverse. Without TLS, a client's certificate would not
// select its keyspace.
func (s *Server) servingMembers() (members []*member, self *member) {
	self = &member{advertised: s.advertised(s.host.NodeID())}
	for _, n := range s.host.View().Topology.Nodes {
		m := &member{Node: n, advertised: s.advertised(n.ID)}
		if n.ID == s.host.NodeID() {
			self = m
		}
		sameScheme := (m.advertised.Scheme == "http") == s.cfg.Plain
		if n.State != catalog.NodeRemoved && m.advertised.Host != "" && sameScheme {
			members = append(members, m)
		}
	}
	return members, self
}

// needsHostName reports whether the client would reach another keyspace if it dialled a node's bare
// address in place of the host name that it has used.
func (c *call) needsHostName() bool {
	if c.hostKeyspace == "" {
		// The host name has selected no keyspace.
		return false
	}
	if c.hostKeyspace == DefaultKeyspace {
		// A bare address leads to the default keyspace too. But it would lead a client with a
		// certificate of a tenant's own CA to that tenant's keyspace.
		return c.conn.credential.kind == foreignCertificate
	}
	return true
}

// dialledURL returns the URL by which the client has reached this node. It is used if the node
// advertises no URL.
func (c *call) dialledURL() url.URL {
	u := url.URL{Scheme: "https", Host: firstAddress(c.hostHeader)}
	if c.server.cfg.Plain {
		u.Scheme = "http"
	}
	if _, _, err := net.SplitHostPort(u.Host); err != nil {
		_, port, _ := net.SplitHostPort(c.conn.raw.LocalAddr().String())
		u.Host = net.JoinHostPort(c.dialled(), port)
	}
	return u
}

// advertised returns the URL in a node's Config.EtcdAddr, or the zero URL.
func (s *Server) advertised(node flotilla.NodeID) url.URL {
	if u, err := url.Parse(s.host.EtcdAddr(node)); err == nil {
		return *u
	}
	return url.URL{}
}

// assign gives each member its URL.
func (u *urlChoice) assign() {
	forms := u.hostForms()
	taken := map[string]bool{u.host: true}
	var rest []*member
	for _, m := range u.members {
		i := slices.IndexFunc(forms, func(form hostForm) bool { return u.worksAt(m, form) })
		if i < 0 {
			rest = append(rest, m)
			continue
		}
		host := forms[i](m)
		taken[host] = true
		switch at := m.advertised; {
		case host == advertisedHost(m):
			m.url = at
		case strings.HasSuffix(host, "."+advertisedHost(m)):
			at.Host = firstLabel(host) + "." + at.Host
			m.url = at
		default:
			m.url = u.urlAt(m, host)
		}
	}
	if len(rest) == 0 {
		return
	}

	// Which sibling leads to which node is not known. Clients take the URLs of all members
	// together, so it is enough that each sibling is listed once.
	siblings := slices.DeleteFunc(u.siblings(), func(name string) bool { return taken[name] })
	for _, m := range rest {
		host := u.host
		if m != u.self && len(siblings) > 0 {
			host, siblings = siblings[0], siblings[1:]
		}
		m.url = u.urlAt(m, host)
	}
}

// siblings returns the names in the certificate that stand for the other nodes. The certificate of
// --etcd-cert may also serve the company's other sites and services, so only a series within the
// dialled domain counts there. That of a keyspace may also serve other etcds, which would take the
// client's writes: etcd.staging.corp is no sibling of etcd.prod.corp.
func (u *urlChoice) siblings() []string {
	names := u.otherNames()
	if u.shown.Certificate == u.certs.configured {
		names = slices.DeleteFunc(names, func(name string) bool { return !inSeriesOfDomain(name, u.host) })
	}
	if u.shown.keyspace != "" {
		names = slices.DeleteFunc(names, func(name string) bool { return inOtherDomain(name, u.host) })
	}
	return siblingsOf(u.host, names, len(u.members))
}

// hostForms returns the forms of a node's host that lead the client to its keyspace, best first.
// Only the advertised host is meant for all clients. Any other form counts only if the client has
// reached this node by it.
func (u *urlChoice) hostForms() (forms []hostForm) {
	// A keyspace's own certificate chooses the keyspace wherever it is shown.
	anyHost := !u.needsHost || u.shown.keyspace != ""
	if anyHost {
		forms = append(forms, advertisedHost)
	}
	if anyHost && u.host == peerHost(u.self) {
		forms = append(forms, func(m *member) string {
			if host := peerHost(m); isAddress(host) || !u.isKeyspace(firstLabel(host)) {
				return host
			}
			return ""
		})
	}

	// A client that has dialled shop.n1.example.com gets shop.n2.example.com for n2.example.com.
	label, domain, _ := strings.Cut(u.host, ".")
	for _, form := range []hostForm{advertisedHost, peerHost} {
		if domain != "" && domain == form(u.self) {
			forms = append(forms, func(m *member) string {
				if isAddress(form(m)) {
					return ""
				}
				return label + "." + form(m)
			})
		}
	}
	return forms
}

// worksAt reports whether the client can verify the member m under this form of its host.
func (u *urlChoice) worksAt(m *member, form hostForm) bool {
	host, own := form(m), form(u.self)
	switch {
	case host == "":
		return false
	case !u.checked:
		return true
	case own != "" && !u.verifies(own):
		// The peer's own certificate probably has its host, and only --etcd-cert comes before that.
		return u.shown.Certificate == u.certs.configured && u.verifies(host)
	case u.verifies(host):
		return true
	case u.shown.Certificate == u.certs.node:
		// The peer's own certificate has its host, as this node's has. But is it the one shown?
		return !u.certs.configuredClaims(host)
	case u.shown.keyspace != "" && u.certs.shownAt(host).covers(host):
		// Another certificate has the peer's host, and would lead the client to another keyspace.
		return false
	}
	// The operator's certificate has this node's host, and not the peer's. If it has no peer's
	// host at all, each node has a file of its own, as the members of an etcd often have.
	// A loopback address is no evidence of that, because most certificates list it.
	if net.ParseIP(own).IsLoopback() && own != u.host {
		return false
	}
	isShared := len(u.siblings()) > 0 || slices.ContainsFunc(u.members, func(other *member) bool {
		return form(other) != own && u.shown.covers(form(other))
	})
	return !isShared && isAddress(host) == isAddress(own)
}

// verifies reports whether the client would accept what this node shows at host.
func (u *urlChoice) verifies(host string) bool {
	there := u.certs.shownAt(host)
	return there.covers(host) && there.isLike(u.shown)
}

// urlAt returns the URL of m with another host. A client that has dialled another port than this
// node's, such as a load balancer's, keeps that port.
func (u *urlChoice) urlAt(m *member, host string) url.URL {
	port := u.port
	if port == "" || port == u.self.advertised.Port() {
		port = cmp.Or(m.advertised.Port(), "443")
	}
	at := m.advertised
	at.Host = net.JoinHostPort(host, port)
	return at
}

// otherNames returns the further names of the certificate that would serve the client like the
// dialled one, sorted. A wildcard is filled in with the dialled name's first label.
func (u *urlChoice) otherNames() (names []string) {
	if !u.checked || isAddress(u.host) {
		return nil
	}
	label := firstLabel(u.host)
	for _, name := range u.shown.Leaf.DNSNames {
		name = strings.Replace(strings.ToLower(name), "*", label, 1)
		sameKeyspace := u.shown.keyspace != "" || firstLabel(name) == label ||
			(!u.needsHost && !u.isKeyspace(firstLabel(name)))
		if name != u.host && name != "localhost" && sameKeyspace && u.verifies(name) {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// leavesOneNode reports whether all peers have got the dialled host, although they are on other
// machines and that host seems to be only this one's. It is called after assign.
func (u *urlChoice) leavesOneNode() bool {
	name := u.host
	if label, domain, _ := strings.Cut(name, "."); u.isKeyspace(label) {
		name = domain
	}

	losesPeer := false
	for _, m := range u.members {
		if m == u.self {
			continue
		}
		// A host that a peer advertises leads to that peer too, as a load balancer's does.
		if hostOf(m.url.Host) != u.host || advertisedHost(m) == name || advertisedHost(m) == u.host {
			return false
		}
		losesPeer = losesPeer || !differOnlyInPort(m, u.self)
	}

	switch {
	case !losesPeer:
		return false
	case name == advertisedHost(u.self), name == peerHost(u.self):
		return true
	case isAddress(name):
		return u.checked && countAddressesLike(name, u.shown.Leaf.IPAddresses) >= len(u.members)
	}
	others := u.otherNames()
	return hasSerial(name) || seriesLength(u.host, others) >= len(u.members) || hasUnnumberedPeers(u.host, others)
}

// differOnlyInPort reports whether two members share a machine, where any host leads to both.
func differOnlyInPort(a, b *member) bool {
	return peerHost(a) == peerHost(b) &&
		advertisedHost(a) == advertisedHost(b) &&
		a.advertised.Port() != b.advertised.Port()
}

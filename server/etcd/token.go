package etcd

import (
	"crypto"
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/rsa"
	"crypto/sha256"
	"crypto/x509"
	"encoding/base64"
	"encoding/binary"
	"fmt"
	"slices"
	"strings"
	"time"

	"flotilla"
	"flotilla/catalog"
	"flotilla/internal/format/mvccwire"
	"flotilla/quictransport/pki"
	"flotilla/raft/wire"
)

const (
	// tokenPrefix begins every token, and names its format.
	tokenPrefix = "flotilla1."
	// signedPrefix begins the bytes that a node signs for a token. Nothing that TLS or X.509 sign
	// with the same key begins like this, so a token's signature cannot be mistaken for one
	// of theirs.
	signedPrefix = "flotilla etcd token 1\x00"
	// tokenTTL is how long a token stays valid after it was issued, or after its last use at any
	// node. It is etcd's default.
	tokenTTL = 5 * time.Minute
	// tokenRecheck is how often a node asks the keyspace whether the login that produced a token is
	// still valid, for as long as the token is in use.
	tokenRecheck = time.Minute
	// maxTokensInUse bounds the verified tokens that a node remembers for one keyspace, and
	// maxNodeTokens those for all keyspaces. Nodes also tell each other which tokens are in use, to
	// keep them from expiring. Tokens that a node knows only from such reports have a second pair
	// of limits of the same size.
	maxTokensInUse, maxNodeTokens = 1 << 14, 1 << 17
	// maxTokenChain bounds the certificates in a token.
	maxTokenChain = 5
)

// token is what a client gets for a login, and sends with its later requests. Nothing in it may be
// trusted before verify has accepted it.
//
// Its text is tokenPrefix, the claims, a dot and the proof. The claims are all fields but proof.
//
// The node that checked the password signs the claims with its TLS key. The proof is that signature
// and the node's certificate. So every node can check the token against the cluster's CA, and there
// is no shared secret that an export or a backup could reveal.
//
// If a login is answered without a check of its password, the token has no proof. Such a token
// grants nothing, and only says which keyspace the client wants.
type token struct {
	keyspace string
	// clusterID is the cluster id in the keyspace's response headers. It distinguishes the keyspace
	// from an earlier or later one of the same name.
	clusterID uint64
	user      string
	// authRevision is the keyspace's Auth revision at the time when the password was checked. The
	// Auth revision counts the changes to the keyspace's users and roles.
	authRevision uint64
	issued       time.Time
	// proof is the signature and the signer's certificates, in base64.
	proof string
}

// The fields of a token's claims, which are encoded as protobuf.
const (
	tokenKeyspace = iota + 1
	tokenUser
	tokenClusterID
	tokenLogin
	tokenIssued
)

// The fields of a token's proof.
const (
	proofSignature = iota + 1
	proofCertificates
)

func (t token) claims() []byte {
	b := mvccwire.AppendBytes(nil, tokenKeyspace, []byte(t.keyspace))
	b = mvccwire.AppendBytes(b, tokenUser, []byte(t.user))
	b = mvccwire.AppendInt(b, tokenClusterID, int64(t.clusterID))
	b = mvccwire.AppendInt(b, tokenLogin, int64(t.authRevision))
	return mvccwire.AppendInt(b, tokenIssued, t.issued.UnixNano())
}

func (t token) text() string {
	return tokenPrefix + base64.RawURLEncoding.EncodeToString(t.claims()) + "." + t.proof
}

// parseToken decodes the text of a token, without verifying it. ok is false if the text is not a
// flotilla token.
func parseToken(text string) (_ token, ok bool) {
	text, ok = strings.CutPrefix(text, tokenPrefix)
	if !ok {
		return token{}, false
	}

	text, proof, _ := strings.Cut(text, ".")
	claims, err := base64.RawURLEncoding.DecodeString(text)
	// Decode stores each field in ints or blobs, at the index of its field number.
	var ints [tokenIssued + 1]int64
	var blobs [tokenUser + 1][]byte
	if err != nil || mvccwire.Decode(claims, ints[:], blobs[:]) != nil || len(blobs[tokenKeyspace]) == 0 {
		return token{}, false
	}

	return token{
		keyspace:     string(blobs[tokenKeyspace]),
		user:         string(blobs[tokenUser]),
		clusterID:    uint64(ints[tokenClusterID]),
		authRevision: uint64(ints[tokenLogin]),
		issued:       time.Unix(0, ints[tokenIssued]),
		proof:        proof,
	}, true
}

// bytesToSign returns the bytes that the signature covers.
func (t token) bytesToSign(cluster wire.ClusterID, group flotilla.GroupID) []byte {
	return slices.Concat(
		[]byte(signedPrefix),
		cluster[:],
		binary.BigEndian.AppendUint64(nil, uint64(group)),
		t.claims(),
	)
}

// sign sets t.proof, using the key and the certificates in node. The signature is valid only for
// this group of this cluster.
func (t *token) sign(node *pki.Credentials, cluster wire.ClusterID, group flotilla.GroupID) error {
	key, ok := node.Certificate.PrivateKey.(crypto.Signer)
	if !ok {
		return fmt.Errorf("a key of type %T cannot sign a token", node.Certificate.PrivateKey)
	}

	// The default is for an ECDSA key. verify chooses the matching algorithm for each type of key.
	var options crypto.SignerOpts = crypto.SHA256
	switch key.Public().(type) {
	case ed25519.PublicKey:
		options = crypto.Hash(0)
	case *rsa.PublicKey:
		options = &rsa.PSSOptions{SaltLength: rsa.PSSSaltLengthEqualsHash, Hash: crypto.SHA256}
	}

	signature, err := crypto.SignMessage(key, rand.Reader, t.bytesToSign(cluster, group), options)
	if err != nil {
		return fmt.Errorf("sign a token: %w", err)
	}

	proof := mvccwire.AppendBytes(nil, proofSignature, signature)
	proof = mvccwire.AppendBytes(proof, proofCertificates, slices.Concat(node.Certificate.Certificate...))
	t.proof = base64.RawURLEncoding.EncodeToString(proof)
	return nil
}

// verify reports whether a node of this cluster has signed t for this group. own are the
// credentials of the verifying node, which include the cluster's CAs. view is its catalog.
func (t token) verify(own *pki.Credentials, view *catalog.View, group flotilla.GroupID) bool {
	proof, err := base64.RawURLEncoding.DecodeString(t.proof)
	var fields [proofCertificates + 1][]byte
	if err != nil || mvccwire.Decode(proof, nil, fields[:]) != nil {
		return false
	}

	chain, err := x509.ParseCertificates(fields[proofCertificates])
	if err != nil || len(chain) == 0 || len(chain) > maxTokenChain || !isNodeOf(own, view, chain, t.issued) {
		return false
	}

	algorithm := x509.PureEd25519
	switch chain[0].PublicKey.(type) {
	case *ecdsa.PublicKey:
		algorithm = x509.ECDSAWithSHA256
	case *rsa.PublicKey:
		algorithm = x509.SHA256WithRSAPSS
	}
	return chain[0].CheckSignature(
		algorithm, t.bytesToSign(view.Identity.ClusterID, group), fields[proofSignature],
	) == nil
}

// isNodeOf reports whether chain belongs to a node of the same cluster as own. It reports false for
// a node that was removed, even if its certificate is still valid. It accepts a certificate that
// has expired since the token was issued, so that the token does not end with it.
func isNodeOf(own *pki.Credentials, view *catalog.View, chain []*x509.Certificate, issued time.Time) bool {
	name, err := pki.NameOf(chain[0])
	if err != nil || name.Role != pki.RoleNode || name.Cluster != own.Name.Cluster {
		return false
	}
	if n, known := view.Topology.Find(name.Node); known && n.State == catalog.NodeRemoved {
		return false
	}

	options := x509.VerifyOptions{
		Roots:         x509.NewCertPool(),
		Intermediates: x509.NewCertPool(),
		KeyUsages:     []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth},
	}
	for _, ca := range own.CAs {
		options.Roots.AddCert(ca)
	}

	for _, intermediate := range chain[1:] {
		options.Intermediates.AddCert(intermediate)
	}
	_, err = chain[0].Verify(options)
	if err != nil {
		options.CurrentTime = issued
		_, err = chain[0].Verify(options)
	}
	return err == nil
}

// tokenDigest is the hash of a token's text. Nodes remember and report tokens by their digests.
type tokenDigest [sha256.Size]byte

func digestOf(text string) tokenDigest { return sha256.Sum256([]byte(text)) }

// presentedToken is the parsed token that a client has sent, with header, the text from which it
// was parsed. Nothing in it is verified.
type presentedToken struct {
	header string
	token  token
	// isFlotillaToken is false if header is not a flotilla token.
	isFlotillaToken bool
	digest          tokenDigest
}

var noToken presentedToken

// readToken parses the value of the header that carries a token. It reuses the last result if the
// connection's previous header was the same.
func (c *conn) readToken(header string) *presentedToken {
	if header == "" {
		return &noToken
	}
	if last := c.lastToken.Load(); last != nil && last.header == header {
		return last
	}
	text := strings.TrimPrefix(header, "Bearer ")
	presented := &presentedToken{header: header, digest: digestOf(text)}
	presented.token, presented.isFlotillaToken = parseToken(text)
	c.lastToken.Store(presented)
	return presented
}

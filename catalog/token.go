package catalog

import (
	"bytes"
	"fmt"
	"slices"

	"flotilla/raft/wire"
)

// Token is a join token that has not been used yet. A join token is a secret that lets one node
// join the cluster. The catalog stores only the hash of the secret.
type Token struct {
	Hash [32]byte
	// Expires is in seconds since 1970.
	Expires int64
}

// PutToken is the command that adds a token, which is valid until Expires. It also drops the tokens
// that have expired at Now. Both times are in seconds since 1970. Now is part of the command so
// that all replicas decide by the same time. Result.Value is the number of tokens.
//
// Do not propose the command again after the token was handed out. The catalog keeps no record of
// spent tokens, so a spent one would become valid again.
type PutToken struct {
	Hash         [32]byte
	Expires, Now int64
}

// SpendToken is the command that removes a token because the node Node uses it to join. So each
// token works only once. A token that never existed, is spent, or has expired at the time Now gets
// the outcome RefusedUnknown. Result.Value is Node in either case.
type SpendToken struct {
	Hash [32]byte
	Now  int64
	Node wire.NodeID
}

// Append implements Change.
func (c PutToken) Append(dst []byte) []byte { return appendChange(dst, kindPutToken, &c) }

// Append implements Change.
func (c SpendToken) Append(dst []byte) []byte { return appendChange(dst, kindSpendToken, &c) }

// validTokens checks that the tokens are sorted and distinct. A duplicate could be spent twice.
func validTokens(tokens []Token) error {
	for i := range tokens {
		if i > 0 && bytes.Compare(tokens[i-1].Hash[:], tokens[i].Hash[:]) >= 0 {
			return fmt.Errorf("token %d of %d is out of order", i, len(tokens))
		}
	}
	if len(tokens) > maxTokens {
		return fmt.Errorf("%d tokens, %d at most", len(tokens), maxTokens)
	}
	return nil
}

func (c PutToken) apply(s *pendingView, _ wire.Term) Result {
	// A repeated command changes nothing while its token is still stored and valid.
	if slices.Contains(s.Tokens, Token{Hash: c.Hash, Expires: c.Expires}) && c.Expires > c.Now {
		return Result{Unchanged, uint64(len(s.Tokens))}
	}
	// Drop the expired tokens, and any token with the same hash, which the new one replaces.
	kept := slices.DeleteFunc(slices.Clone(s.Tokens), func(t Token) bool {
		return t.Expires <= c.Now || t.Hash == c.Hash
	})
	if c.Expires <= c.Now || len(kept) >= maxTokens {
		return Result{RefusedInvalid, uint64(len(kept))}
	}
	s.Tokens = append(kept, Token{Hash: c.Hash, Expires: c.Expires})
	slices.SortFunc(s.Tokens, func(a, b Token) int { return bytes.Compare(a.Hash[:], b.Hash[:]) })
	return Result{Done, uint64(len(s.Tokens))}
}

func (c SpendToken) apply(s *pendingView, _ wire.Term) Result {
	i := slices.IndexFunc(s.Tokens, func(t Token) bool { return t.Hash == c.Hash })
	if i < 0 || s.Tokens[i].Expires <= c.Now {
		return Result{RefusedUnknown, uint64(c.Node)}
	}
	s.Tokens = slices.Delete(slices.Clone(s.Tokens), i, i+1)
	return Result{Done, uint64(c.Node)}
}

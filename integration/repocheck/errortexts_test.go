package repocheck_test

import (
	"context"
	"crypto/x509"
	"go/ast"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"flotilla/internal/admin/status/findings"
)

// foreignTexts are the errors that the troubleshooting guide quotes from libraries and other
// programs.
var foreignTexts = []string{
	rpctypes.ErrNoLeader.Error(),
	rpctypes.ErrTimeout.Error(),
	rpctypes.ErrTooManyRequests.Error(),
	rpctypes.ErrRequestTooLarge.Error(),
	rpctypes.ErrStopped.Error(),
	rpctypes.ErrUnhealthy.Error(),
	context.DeadlineExceeded.Error(),
	syscall.EADDRINUSE.Error(),
	x509.UnknownAuthorityError{}.Error(),
	x509.CertificateInvalidError{Reason: x509.Expired}.Error(),
	x509.HostnameError{Certificate: &x509.Certificate{DNSNames: []string{"a"}}, Host: "b"}.Error(),

	// Package crypto/tls does not export these.
	"tls: first record does not look like a TLS handshake",
	"tls: bad certificate",

	// These are from kube-apiserver 1.38, which this module does not depend on.
	"too old resource version",
	"The resourceVersion for the provided watch is too old",
	"Too large resource version",
	"[-]etcd failed",
	"[-]etcd-readiness failed",
	"error getting data from etcd",
	"etcd client connection not yet established",
}

var quotedErrors = regexp.MustCompile("(?ms)^```text\n(.*?)^```")

// Operators search the guide for the text that they see, and so does "flotilla explain". Three dots
// stand for a part that varies.
func TestTroubleshootingQuotesRealErrors(t *testing.T) {
	texts := slices.Clone(foreignTexts)
	for _, f := range productSources(t) {
		for n := range ast.Preorder(f.ast) {
			if text := stringOf(n); strings.Contains(text, " ") {
				texts = append(texts, text)
			}
		}
	}

	blocks := quotedErrors.FindAllStringSubmatch(troubleshooting(t), -1)
	if len(blocks) == 0 {
		t.Fatalf("%s quotes no error", findings.Page)
	}

	for _, block := range blocks {
		for line := range strings.Lines(block[1]) {
			pattern := regexp.MustCompile(strings.ReplaceAll(regexp.QuoteMeta(strings.TrimSpace(line)), `\.\.\.`, ".+"))
			if !slices.ContainsFunc(texts, pattern.MatchString) {
				t.Errorf("%s quotes an error that the code does not have: %s", findings.Page, line)
			}
		}
	}
}

// Package cert has the commands that issue, inspect and revoke certificates.
package cert

// Package security provides the command-line flags with which the load programs connect to a secured listener.
package security

import (
	"crypto/tls"
	"crypto/x509"
	"flag"
	"os"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sasl/scram"
)

var (
	trust    = flag.String("trust", "", "use TLS, and trust the certificates of this PEM file")
	user     = flag.String("user", "", "log in with SCRAM-SHA-512")
	password = flag.String("password", "", "the user's password")
)

// Options returns the client options that the flags specify.
func Options() ([]kgo.Opt, error) {
	var options []kgo.Opt
	if *trust != "" {
		pem, err := os.ReadFile(*trust)
		if err != nil {
			return nil, err
		}
		roots := x509.NewCertPool()
		roots.AppendCertsFromPEM(pem)
		options = append(options, kgo.DialTLSConfig(&tls.Config{RootCAs: roots}))
	}
	if *user != "" {
		options = append(options, kgo.SASL(scram.Auth{User: *user, Pass: *password}.AsSha512Mechanism()))
	}
	return options, nil
}

package rmb

import (
	"crypto/tls"
	"crypto/x509"
	"net/url"
	"os"
	"strings"
)

// configureTLS applies the parameters of a Redis URL that begin with ssl_. It rejects one that would be ignored.
func configureTLS(config *tls.Config, query url.Values) error {
	for name := range query {
		if !strings.HasPrefix(name, "ssl_") {
			continue
		}
		if config == nil {
			return invalid("a parameter that begins with `ssl_` needs a URL that begins with `rediss`")
		}
		if !applyTLS(config, name, query) {
			return invalid("an `ssl_` parameter of the Redis URL is unknown or invalid, or its PEM file is unreadable: " +
				"use ssl_ca_certs, ssl_certfile, ssl_keyfile, ssl_cert_reqs or ssl_check_hostname")
		}
	}
	return nil
}

func applyTLS(config *tls.Config, name string, query url.Values) bool {
	value := strings.ToLower(query.Get(name))
	switch name {
	case "ssl_ca_certs":
		if value == "" {
			return true
		}
		certificates, err := os.ReadFile(query.Get(name))
		config.RootCAs = x509.NewCertPool()
		return err == nil && config.RootCAs.AppendCertsFromPEM(certificates)
	case "ssl_certfile", "ssl_keyfile":
		keyFile := query.Get("ssl_keyfile")
		if keyFile == "" {
			keyFile = query.Get("ssl_certfile")
		}
		certificate, err := tls.LoadX509KeyPair(query.Get("ssl_certfile"), keyFile)
		config.Certificates = []tls.Certificate{certificate}
		return err == nil
	case "ssl_cert_reqs":
		config.InsecureSkipVerify = config.InsecureSkipVerify || value == "none"
		return value == "none" || value == "required"
	case "ssl_check_hostname":
		isOff := value == "false" || value == "0"
		if isOff && !strings.EqualFold(query.Get("ssl_cert_reqs"), "none") {
			config.InsecureSkipVerify = true
			config.VerifyConnection = func(state tls.ConnectionState) error { return verifyChain(state, config.RootCAs) }
		}
		return isOff || value == "true" || value == "1"
	}
	return false
}

// verifyChain checks the server's certificate, but not its name.
func verifyChain(state tls.ConnectionState, roots *x509.CertPool) error {
	intermediates := x509.NewCertPool()
	for _, certificate := range state.PeerCertificates[1:] {
		intermediates.AddCert(certificate)
	}
	_, err := state.PeerCertificates[0].Verify(x509.VerifyOptions{Roots: roots, Intermediates: intermediates})
	return err
}

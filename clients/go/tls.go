package rmb

import (
	"crypto/tls"
	"crypto/x509"
	"log"
	"net/url"
	"os"
	"strings"
)

// configureTLS applies the parameters of a Redis URL that begin with ssl_. It logs one that has no effect.
func configureTLS(config *tls.Config, query url.Values) error {
	for name := range query {
		if !strings.HasPrefix(name, "ssl_") {
			continue
		}
		if config == nil {
			return invalid("a parameter that begins with `ssl_` needs a URL that begins with `rediss`")
		}
		if applyTLS(config, name, query) {
			continue
		}
		if name == "ssl_ca_certs" || name == "ssl_certfile" || name == "ssl_keyfile" {
			return invalid("`" + name + "` in the Redis URL must name a readable PEM file; a key needs its certificate")
		}
		log.Print("rmb: an ssl_ parameter of the Redis URL is ignored: use only ssl_ca_certs, ssl_certfile and its " +
			"ssl_keyfile, ssl_cert_reqs=none|required and ssl_check_hostname=true|false")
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

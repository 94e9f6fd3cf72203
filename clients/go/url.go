package rmb

import (
	"crypto/x509"
	"net/url"
	"os"
	"regexp"
	"strconv"
	"strings"

	"github.com/redis/go-redis/v9"
)

var sentinelURL = regexp.MustCompile(`^(rediss?)\+sentinel://([^/?]*@)?([^/?@]+)/([^/?@]+)([/?].*)?$`)

// server is what the links to one Redis share.
type server struct {
	options  *redis.Options
	replicas int
	script   script
}

// RedisOptions reads a URL as NewClient does, for programs that also use the plain Redis API.
func RedisOptions(redisURL string) (*redis.Options, error) {
	target, err := parseURL(redisURL)
	if err != nil {
		return nil, err
	}
	return target.options, nil
}

// badURL never quotes the URL or a parser's error, because any part could be a password.
func badURL() error {
	return invalid("the Redis URL is missing or invalid: use `rmb-peer exec`, or set RMB_REDIS to the URL from `rmb-peer app add`")
}

func parseURL(text string) (*server, error) {
	if text == "" {
		text = os.Getenv("RMB_REDIS")
	}
	text, watchers := splitSentinels(strings.TrimSpace(text))
	address, err := url.Parse(text)
	if err != nil || address.Fragment != "" || address.Opaque != "" {
		return nil, badURL()
	}
	query, err := url.ParseQuery(address.RawQuery)
	if err != nil {
		return nil, badURL()
	}
	options, err := redis.ParseURL(withoutOwnParameters(*address))
	if err != nil {
		return nil, badURL()
	}
	replicas, err := strconv.Atoi("0" + query.Get("replicas"))
	if err != nil {
		return nil, invalid("`replicas` in the Redis URL must be 0 or more")
	}
	if err := trustCertificates(options, query.Get("ssl_ca_certs")); err != nil {
		return nil, err
	}
	limitSilence(options)
	if watchers != nil {
		watchers.follow(options, query.Get("sentinel_username"), query.Get("sentinel_password"))
	}
	return &server{options: options, replicas: replicas}, nil
}

// splitSentinels returns a URL whose scheme go-redis knows, and the Sentinels, if there are any.
func splitSentinels(text string) (string, *sentinels) {
	if strings.HasPrefix(text, "valkey") {
		text = "redis" + strings.TrimPrefix(text, "valkey")
	}
	parts := sentinelURL.FindStringSubmatch(text)
	if parts == nil {
		return text, nil
	}
	scheme, login, hosts, name, rest := parts[1], parts[2], parts[3], parts[4], parts[5]
	if decoded, err := url.PathUnescape(name); err == nil {
		name = decoded
	}
	return scheme + "://" + login + "localhost" + rest, &sentinels{hosts: strings.Split(hosts, ","), name: name}
}

func withoutOwnParameters(address url.URL) string {
	query := address.Query()
	for _, name := range []string{"replicas", "sentinel_username", "sentinel_password", "ssl_ca_certs"} {
		query.Del(name)
	}
	address.RawQuery = query.Encode()
	return address.String()
}

func trustCertificates(options *redis.Options, path string) error {
	if path == "" {
		return nil
	}
	if options.TLSConfig == nil {
		return invalid("`ssl_ca_certs` needs a URL that begins with `rediss`")
	}
	options.TLSConfig.RootCAs = x509.NewCertPool()
	certificates, err := os.ReadFile(path)
	if err != nil || !options.TLSConfig.RootCAs.AppendCertsFromPEM(certificates) {
		return invalid("`ssl_ca_certs` in the Redis URL must name a readable PEM file")
	}
	return nil
}

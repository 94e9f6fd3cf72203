package rmb

import (
	"net/url"
	"os"
	"regexp"
	"strconv"
	"strings"

	"github.com/redis/go-redis/v9"
)

// Only the value of a parameter such as sentinel_password may contain an @.
const addressPattern = `[^@/?#]*(?:/[^@?#]*)?(?:\?(?:[^@#]*|[^#]*(?:username|password|client_name)=[^#]*))?`

var (
	serverURL   = regexp.MustCompile(`(?is)^((?:redis|valkey)s?(?:\+sentinel)?)://(?:(.*?)@)??(` + addressPattern + `)$`)
	socketURL   = regexp.MustCompile(`(?is)^(unix)://(?:(.*?)@)??(/.*)$`)
	sentinelURL = regexp.MustCompile(`^(rediss?)\+sentinel://([^/?]*@)?([^/?@]+)/([^/?@]+)([/?].*)?$`)
	escape      = regexp.MustCompile(`%[0-9A-Fa-f]{2}`)

	ownParameter = regexp.MustCompile(`^(replicas|(sentinel_)?(username|password)|ssl_.*)$`)
	// These tune redis-py. They are ignored, so that a program can share its URL with a gateway.
	pythonParameter = regexp.MustCompile(`^((socket|retry_on|lib)_.*|encoding.*|decode_responses|health_check_interval|max_connections|timeout)$`)
)

// server is what the links to one Redis share.
type server struct {
	options      *redis.Options
	replicas     int
	script       script
	leaseSeconds int64   // of a worker
	links        []*link // complete before the first connection
}

func (s *server) cutLinks() {
	for _, one := range s.links {
		one.cut()
	}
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
	text, watchers := splitSentinels(normalised(strings.TrimSpace(text)))
	address, err := url.Parse(text)
	if err != nil || address.Fragment != "" || address.Opaque != "" {
		return nil, badURL()
	}
	query, err := url.ParseQuery(address.RawQuery)
	if err != nil {
		return nil, badURL()
	}
	options, err := redis.ParseURL(withoutOwnParameters(*address))
	if err != nil && strings.Contains(err.Error(), "unexpected option") {
		return nil, invalid("the Redis URL has an unknown parameter: the module's README lists the known ones")
	}
	if err != nil {
		return nil, badURL()
	}
	if options.Username == "" {
		options.Username = query.Get("username")
	}
	if options.Password == "" {
		options.Password = query.Get("password")
	}
	replicas, err := strconv.Atoi("0" + query.Get("replicas"))
	if err != nil {
		return nil, invalid("`replicas` in the Redis URL must be 0 or more")
	}
	if err := configureTLS(options.TLSConfig, query); err != nil {
		return nil, err
	}
	limitSilence(options)
	target := &server{options: options, replicas: replicas}
	if watchers != nil {
		watchers.onChange = target.cutLinks
		watchers.follow(options, query.Get("sentinel_username"), query.Get("sentinel_password"))
	}
	return target, nil
}

// normalised returns a URL with the scheme as go-redis knows it, and with its login percent-encoded.
// The login ends at the first @ that an address follows, so a password may contain any character.
func normalised(text string) string {
	parts := serverURL.FindStringSubmatch(text)
	if parts == nil {
		parts = socketURL.FindStringSubmatch(text)
	}
	if parts == nil {
		return text
	}
	scheme := strings.Replace(strings.ToLower(parts[1]), "valkey", "redis", 1)
	if parts[2] == "" {
		return scheme + "://" + parts[3]
	}
	user, password, _ := strings.Cut(parts[2], ":")
	return scheme + "://" + url.UserPassword(decoded(user), decoded(password)).String() + "@" + parts[3]
}

// decoded replaces percent escapes, and keeps any other % sign.
func decoded(text string) string {
	return escape.ReplaceAllStringFunc(text, func(one string) string {
		character, _ := url.PathUnescape(one)
		return character
	})
}

// splitSentinels returns a URL whose scheme go-redis knows, and the Sentinels, if there are any.
func splitSentinels(text string) (string, *sentinels) {
	parts := sentinelURL.FindStringSubmatch(text)
	if parts == nil {
		return text, nil
	}
	scheme, login, hosts, name, rest := parts[1], parts[2], parts[3], parts[4], parts[5]
	return scheme + "://" + login + "localhost" + rest, &sentinels{hosts: strings.Split(hosts, ","), name: decoded(name)}
}

func withoutOwnParameters(address url.URL) string {
	query := address.Query()
	for name := range query {
		if ownParameter.MatchString(name) || pythonParameter.MatchString(name) {
			query.Del(name)
		}
	}
	address.RawQuery = query.Encode()
	return address.String()
}

<?php

declare(strict_types=1);

namespace RmbPeer\Internal;

use InvalidArgumentException;
use SensitiveParameter;
use SensitiveParameterValue;

/** @internal The parts of a Redis URL. Errors and dumps show no password. */
final class RedisUrl
{
    private const SCHEME = '~^(?:(?<unix>unix)|(redis|valkey)(?<tls>s?)(?<sentinel>\+sentinel)?)://(?<rest>.*)$~is';
    // A password may contain any character, so the login ends at the first `@` that an address follows.
    private const LOGIN = '~^(?:(?<user>[^:]*?)(?::(?<password>.*?))?@)??';
    private const HOSTS = '(?<servers>(?<host>(?:\[[^]@]+]|[\w.-]+)(?::\d+)?)(?:,(?&host))*)(?<path>(?:/[^@?]*)?)';
    private const SOCKET = '(?<path>/[^?]+)';
    private const QUERY = '(?|\?(?<query>.*\b(?:sentinel_)?(?:username|password)=.*|[^@]*)|(?<query>))$~s';
    private const TLS_FILES = ['ssl_ca_certs' => 'cafile', 'ssl_certfile' => 'local_cert', 'ssl_keyfile' => 'local_pk'];
    private const TLS_CHOICES = [
        'ssl_cert_reqs' => '~^(none|required)$~i',
        'ssl_check_hostname' => '~^(true|yes|1|false|no|0)$~i',
    ];
    private const SERVER = '~^(?|\[([\da-fA-F:.]+)]|([\w.-]+))(?::(\d{1,5}))?$~';

    /** @var list<array{string, int}> the host and port of Redis, or of each Sentinel */
    public readonly array $servers;
    /** The Sentinels' name for the primary, or null without Sentinels. */
    public readonly ?string $primary;
    public readonly int $database;
    public readonly int $replicas;
    /** PHP's SSL context options, or null without TLS. */
    public readonly ?array $tls;
    /** Each holds the arguments of AUTH, or an empty list. */
    public readonly SensitiveParameterValue $login;
    public readonly SensitiveParameterValue $sentinelLogin;
    /** Holds the whole URL. */
    public readonly SensitiveParameterValue $text;

    public function __construct(#[SensitiveParameter] ?string $url = null)
    {
        $this->text = new SensitiveParameterValue(trim($url ?? $_ENV['RMB_REDIS'] ?? (string) getenv('RMB_REDIS')));
        $scheme = self::split(self::SCHEME, $this->text->getValue());
        $address = $scheme['unix'] ? self::SOCKET : self::HOSTS;
        $parts = self::split(self::LOGIN . $address . self::QUERY, $scheme['rest']);
        self::split('~^(?!.*[?&;][\w-]*password=)~is', $parts['user'] . $parts['password']); // a mistyped parameter
        parse_str($parts['query'], $query);
        $path = [];
        if ($scheme['unix']) {
            $this->servers = [[rawurldecode($parts['path']), 0]];
        } elseif ($scheme['sentinel']) {
            $this->servers = self::servers(explode(',', $parts['servers']), 26379);
            $path = self::split('~^/(?<name>[^/@]+)/?(?<db>\d+)?$~', $parts['path']);
        } else {
            $this->servers = self::servers([$parts['servers']], 6379);
            $path = self::split('~^/?(?<db>\d+)?$~', $parts['path']);
        }
        $this->primary = isset($path['name']) ? rawurldecode($path['name']) : null;
        $this->database = self::number($query['db'] ?? $path['db'] ?? '0');
        $this->replicas = self::number($query['replicas'] ?? '0');
        $this->tls = self::tlsOptions($query, isSecure: $scheme['tls'] !== '');
        $this->login = self::login(
            $parts['user'] === '' ? $query['username'] ?? '' : rawurldecode($parts['user']),
            $parts['password'] === '' ? $query['password'] ?? '' : rawurldecode($parts['password']),
        );
        $this->sentinelLogin = self::login($query['sentinel_username'] ?? '', $query['sentinel_password'] ?? '');
    }

    private static function servers(#[SensitiveParameter] array $addresses, int $defaultPort): array
    {
        $servers = [];
        foreach ($addresses as $address) {
            $parts = self::split(self::SERVER, $address);
            $servers[] = [$parts[1], (int) ($parts[2] ?? $defaultPort)];
        }
        return $servers;
    }

    private static function tlsOptions(#[SensitiveParameter] array $query, bool $isSecure): ?array
    {
        $options = [];
        foreach (preg_grep('~^ssl_~i', array_keys($query)) as $name) {
            $isChoice = isset(self::TLS_CHOICES[$name]) && preg_match(self::TLS_CHOICES[$name], $query[$name]);
            $isFile = isset(self::TLS_FILES[$name]) && ($name !== 'ssl_keyfile' || !empty($query['ssl_certfile']));
            if (!$isSecure || !($isChoice || $isFile)) {
                self::warnOfIgnored($isSecure);
                unset($query[$name]);
                continue;
            }
            $options += $isFile ? array_filter([self::TLS_FILES[$name] => $query[$name]]) : [];
        }
        $verifies = strtolower($query['ssl_cert_reqs'] ?? '') !== 'none';
        $checksName = $verifies && filter_var($query['ssl_check_hostname'] ?? true, FILTER_VALIDATE_BOOL);
        return $isSecure ? $options + ['verify_peer' => $verifies, 'verify_peer_name' => $checksName] : null;
    }

    private static function warnOfIgnored(bool $isSecure): void
    {
        $detail = $isSecure
            ? ': use only ssl_ca_certs, ssl_certfile and its ssl_keyfile, ssl_cert_reqs=none|required '
                . 'and ssl_check_hostname=true|false'
            : ', and nothing is encrypted: for TLS, use rediss://';
        error_log("rmb-peer: an ssl_ parameter of the Redis URL is ignored$detail");
    }

    private static function login(string $user, #[SensitiveParameter] string $password): SensitiveParameterValue
    {
        return new SensitiveParameterValue($user . $password === '' ? [] : [$user ?: 'default', $password]);
    }

    private static function number(#[SensitiveParameter] string $text): int
    {
        return (int) self::split('~^\d+$~', $text)[0];
    }

    private static function split(string $pattern, #[SensitiveParameter] string $text): array
    {
        if (!preg_match($pattern, $text, $parts)) {
            throw new InvalidArgumentException(
                'the Redis URL is missing or invalid: use `rmb-peer exec`, '
                . 'or set RMB_REDIS to the URL from `rmb-peer app add`'
            );
        }
        return $parts;
    }
}

<?php

declare(strict_types=1);

namespace RmbPeer\Internal;

use InvalidArgumentException;
use SensitiveParameter;
use SensitiveParameterValue;

/** @internal The parts of a Redis URL. Errors and dumps show no password. No I/O. */
final class RedisUrl
{
    private const FORM = '~^(?<scheme>unix|(redis|valkey)(?<tls>s?)(?<sentinel>\+sentinel)?)://'
        . '((?<user>[^:/?]*)(:(?<password>[^/?]*))?@)?(?<servers>[^/?@]*)(?<path>[^?]*)\??(?<query>.*)$~';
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

    public function __construct(#[SensitiveParameter] ?string $url = null)
    {
        $parts = self::split(self::FORM, trim($url ?? $_ENV['RMB_REDIS'] ?? (string) getenv('RMB_REDIS')));
        parse_str($parts['query'], $query);
        $path = [];
        if ($parts['scheme'] === 'unix') {
            $this->servers = [[rawurldecode(self::split('~^/.+~', $parts['servers'] . $parts['path'])[0]), 0]];
        } elseif ($parts['sentinel']) {
            $this->servers = self::servers(explode(',', $parts['servers']), 26379);
            $path = self::split('~^/(?<name>[^/@]+)/?(?<db>\d+)?$~', $parts['path']);
        } else {
            $this->servers = self::servers([$parts['servers']], 6379);
            $path = self::split('~^/?(?<db>\d+)?$~', $parts['path']);
        }
        $this->primary = isset($path['name']) ? rawurldecode($path['name']) : null;
        $this->database = self::number($query['db'] ?? $path['db'] ?? '0');
        $this->replicas = self::number($query['replicas'] ?? '0');
        $this->tls = $parts['tls'] ? self::tlsOptions($query) : null;
        $this->login = self::login(rawurldecode($parts['user']), rawurldecode($parts['password']));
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

    private static function tlsOptions(#[SensitiveParameter] array $query): array
    {
        return array_filter([
            'cafile' => $query['ssl_ca_certs'] ?? null,
            'local_cert' => $query['ssl_certfile'] ?? null,
            'local_pk' => $query['ssl_keyfile'] ?? null,
        ]);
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

<?php

declare(strict_types=1);

namespace RmbPeer\Internal;

/**
 * @internal Finds the primary. A report has a Sentinel's `primary` and its `epoch`, which each failover raises.
 *
 * phpredis cannot wait for several servers at once. So each Sentinel first gets only a brief timeout.
 */
final class Sentinels
{
    public const SECONDS = 2;
    private const BRIEF_SECONDS = 0.1;

    private ?array $chosen = null;
    private ?RedisFailure $failure = null;

    public function __construct(private readonly RedisUrl $url)
    {
    }

    /** Return the primary's host and port. Without a majority, the last choice counts as one more report. */
    public function primary(): array
    {
        $this->failure = null;
        $reports = $this->complete([], self::BRIEF_SECONDS);
        if ($this->support($reports) < 0.5) {
            $reports = $this->complete($reports, $reports ? self::SECONDS / 4 : self::SECONDS);
        }
        if ($this->chosen && $this->support($reports) <= 0.5) {
            array_unshift($reports, $this->chosen);
        }
        $this->chosen = self::newest($reports) ?? throw new RedisFailure(
            "no Sentinel named the primary: {$this->failure->getMessage()}",
            $this->failure->reply,
        );
        return $this->chosen['primary'];
    }

    /** Add reports up to a majority, which includes a Sentinel that has taken part in the latest failover. */
    private function complete(array $reports, float $timeout): array
    {
        foreach (array_diff_key($this->url->servers, $reports) as $index => [$host, $port]) {
            try {
                $reports[$index] = $this->ask($host, $port, $timeout);
            } catch (RedisFailure $failure) {
                $this->failure = $this->failure?->rejectsLogin() ? $this->failure : $failure;
            }
            if ($this->support($reports) > 0.5) {
                break;
            }
        }
        return $reports;
    }

    /** During a failover, only the second command names the promoted replica. A login may lack the first. */
    private function ask(string $host, int $port, float $timeout): array
    {
        $sentinel = new Socket($host, $port, $this->url->tls, $this->url->sentinelLogin, $timeout);
        try {
            $state = $sentinel->command(['SENTINEL', 'master', $this->url->primary], $timeout);
            $epoch = (int) $state[array_search('config-epoch', $state, true) + 1];
        } catch (RedisFailure $failure) {
            $epoch = $failure->reply === null ? throw $failure : 0;
        }
        $primary = $sentinel->command(['SENTINEL', 'get-master-addr-by-name', $this->url->primary], $timeout)
            ?: throw new RedisFailure("$host:$port does not know the name in the URL");
        return ['primary' => $primary, 'epoch' => $epoch];
    }

    /** Return the share of all Sentinels that agree with the newest report, or are known to be outdated. */
    private function support(array $reports): float
    {
        $best = self::newest($reports);
        $isCompatible = fn (array $one) => $one === $best || $one['epoch'] < $best['epoch'];
        return count(array_filter($reports, $isCompatible)) / count($this->url->servers);
    }

    /** Among equal epochs, the most votes win. */
    private static function newest(array $reports): ?array
    {
        $weight = fn (array $one) => [$one['epoch'], count(array_keys($reports, $one, true))];
        usort($reports, fn (array $first, array $second) => $weight($second) <=> $weight($first));
        return $reports[0] ?? null;
    }
}

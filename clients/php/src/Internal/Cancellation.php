<?php

declare(strict_types=1);

namespace RmbPeer\Internal;

use InvalidArgumentException;
use RmbPeer\CancelResult;
use RmbPeer\RmbError;

/** @internal The cancellation of a sent message, and its results so far. No I/O. */
final class Cancellation
{
    private const NOT_TAKEN = 'the local gateway has not confirmed the cancellation in time; it stays queued';
    private const SILENT = 'the site has not responded in time; an offline site gets the cancellation when it returns';

    /** @var array<int|string, array> */
    private array $bySite = [];

    private function __construct(public readonly array $target, public readonly bool $inOrder)
    {
    }

    public static function ofUid(string $uid): self
    {
        if ($uid === '') {
            throw new InvalidArgumentException('cancel needs the uid from a receipt');
        }
        return new self(['uid' => $uid], inOrder: false);
    }

    public static function ofKey(string $site, string $key, bool $inOrder): self
    {
        if ($key === '' || str_starts_with($site, '@')) {
            throw new InvalidArgumentException('cancelKey needs one site and a key');
        }
        return new self(['key' => $key, 'dst' => [preg_match('~^\d+$~', $site) ? (int) $site : $site]], $inOrder);
    }

    /** Return the fields to push. `$list` gets the confirmations. */
    public function entry(string $list, array $refs): array
    {
        return $this->inOrder
            ? ['dst' => $this->target['dst'], 'cancel' => $this->target['key'], 'confirm' => $list, 'ret' => $list]
            : $this->target + ['refs' => $refs, 'confirm' => $list];
    }

    /** Take a confirmation, or the error of a rejected request. */
    public function receive(array $confirmation): void
    {
        if (isset($confirmation['err'])) {
            $this->bySite = [['outcome' => 'invalid', 'detail' => $confirmation['err']['message']]];
            return;
        }
        foreach ($confirmation['results'] as $result) {
            $site = $result['site'] ?? '';
            if (($this->bySite[$site]['outcome'] ?? 'sent') === 'sent') {
                $this->bySite[$site] = $result;
            }
        }
    }

    public function isComplete(): bool
    {
        return $this->bySite && !in_array('sent', array_column($this->bySite, 'outcome'), true);
    }

    /** @return list<CancelResult> */
    public function results(): array
    {
        return array_map(self::finalResult(...), array_values($this->bySite))
            ?: [new CancelResult($this->target['uid'] ?? null, null, 'unconfirmed', self::NOT_TAKEN)];
    }

    private static function finalResult(array $result): CancelResult
    {
        $site = isset($result['site']) ? (string) $result['site'] : null;
        $mayHaveRun = $result['may_have_run'] ?? true; // a gateway before 0.11.0 omits it
        return match ($result['outcome']) {
            'invalid' => throw new RmbError(400, $result['detail'], mayHaveRun: false),
            'sent' => new CancelResult($result['uid'], $site, 'unconfirmed', self::SILENT),
            default => new CancelResult($result['uid'], $site, $result['outcome'], $result['detail'], $mayHaveRun),
        };
    }
}

<?php

declare(strict_types=1);

namespace RmbPeer;

use Error;

/** The worker throws this inside a handler that must end. It is no `Exception`, so that a usual `catch` passes it on. */
final class Interrupted extends Error
{
}

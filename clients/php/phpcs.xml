<?xml version="1.0"?>
<ruleset name="rmb-peer">
    <file>src</file>
    <file>autoload.php</file>
    <rule ref="PSR12"/>
    <rule ref="Generic.PHP.RequireStrictTypes"/>
</ruleset>

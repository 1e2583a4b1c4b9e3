"""Row level security: a row that a policy hides must not look like a missing one.

Each transaction sets ``row_security = off``, as pg_dump does, so that a query fails if policies apply to it. It may
then set it ``on`` with ``ALLOW_OPEN_POLICIES``, which does so only if the policies show this role every row.
"""

SOURCE = "check_enable_rls"  # the function of the server that raises the error; its text depends on the locale
HIDDEN_ROWS = (
    "Rows may be hidden from this role. Use the owner of the tables, a role with BYPASSRLS, or a policy USING (true): "
    "see docs/reference/operation-rules.md#row-level-security"
)
# For each command that the role may run, a permissive policy is true and no restrictive one can be false.
ALLOW_OPEN_POLICIES = """
SELECT set_config('row_security', 'on', true) WHERE NOT EXISTS (
    SELECT FROM pg_class c, (VALUES ('r', 'SELECT'), ('w', 'UPDATE'), ('d', 'DELETE')) AS command(code, privilege)
    WHERE relname ~ '^zmqcluster_' AND relrowsecurity AND pg_table_is_visible(c.oid)
        AND row_security_active(c.oid) AND has_table_privilege(c.oid, privilege) AND (
            SELECT bool_or(polpermissive AND is_true) AND bool_and(polpermissive OR is_true)
            FROM pg_policy, LATERAL (SELECT pg_get_expr(polqual, polrelid) = 'true') AS condition(is_true)
            WHERE polrelid = c.oid AND polcmd::text IN ('*', code) AND EXISTS (
                SELECT FROM unnest(polroles) AS id WHERE CASE id WHEN 0 THEN true ELSE pg_has_role(id, 'USAGE') END
            )
        ) IS NOT TRUE
)
"""

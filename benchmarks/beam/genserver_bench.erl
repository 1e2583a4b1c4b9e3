%% Baseline beam_tls: gen_server over Erlang distribution with TLS. benchmarks/messages/with_erlang.py starts both nodes.
%%
%% The message is a record, Erlang's counterpart of a dataclass. The peer's server is that of link_bench.
-module(genserver_bench).
-export([main/0]).
-import(contender, [scaled/1, per_s/2]).

-define(CALLERS, 100).
-record(tick, {op = <<"credit">>, id = 123456, amount = 12.5, currency = <<"USD">>}).

main() ->
    [Peer] = contender:peers(),
    contender:serve(fun() -> connect(Peer), [Peer] end, fun(Name) -> measure(Name, server_on(Peer)) end).

connect(Peer) ->
    contender:connect(Peer),
    {ok, {net_address, _, _, tls, _}} = net_kernel:node_info(Peer, address),
    contender:eventually(serving, fun() -> is_pid(server_on(Peer)) end).

server_on(Peer) -> erpc:call(Peer, erlang, whereis, [link_bench]).

measure("genserver.one_way" = Name, Server) ->
    Batch = [#tick{id = 123456 + N, amount = 12.5 + N / 4} || N <- lists:seq(0, 999)],
    Batches = scaled(60000) div length(Batch),
    Count = Batches * length(Batch),
    Send = fun() ->
        [[gen_server:cast(Server, Tick) || Tick <- Batch] || _ <- lists:seq(1, Batches)],
        Count = gen_server:call(Server, count, infinity)
    end,
    [{Name, per_s(Count, Send)}];
measure("genserver.call_100" = Name, Server) ->
    Each = scaled(20000) div ?CALLERS,
    [{Name, per_s(Each * ?CALLERS, fun() -> contender:together(?CALLERS, fun(_) -> call(Server, Each) end) end)}].

call(_, 0) -> ok;
call(Server, Left) -> #tick{} = gen_server:call(Server, #tick{}), call(Server, Left - 1).

//! Scenarios that must pass with the server, and fail with the mutant that breaks their rule.

/// Defines a test for a scenario, and one that runs it with the mutant of its rule. A scenario takes the options of a member.
macro_rules! rules {
    ($($rule:ident: $scenario:ident,)*) => {$(
        mod $scenario {
            use anyhow::{Context, Result};
            use tests::{Options, Program};

            #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
            async fn holds() -> Result<()> {
                super::$scenario(Options::new(Program::ours())).await
            }

            #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
            #[ignore = "needs a server with the feature `mutants`, named by MUTANT_ETCD_BIN"]
            async fn catches_its_mutant() -> Result<()> {
                let program = std::env::var_os("MUTANT_ETCD_BIN").context("MUTANT_ETCD_BIN is not set")?;
                let mut options = Options::new(Program::at(program.into(), true));
                super::$scenario(options.clone()).await.context("without the mutant")?;
                options.env.push(("QUORATE_MUTANT".into(), stringify!($rule).into()));
                println!("{:#}", super::$scenario(options).await.err().context("the mutant passes")?);
                Ok(())
            }
        }
    )*};
}
pub(crate) use rules;
